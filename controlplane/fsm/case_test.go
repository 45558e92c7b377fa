package fsm_test

import (
	"cmp"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// testCase applies the commands in given to the populated fixture, then applies when and checks the outcome.
type testCase struct {
	name  string
	given []command.Body
	when  command.Body
	// wantErr is the expected kind of error, or nil if the command must be accepted.
	wantErr error
	// The error message must contain errContains and must not contain errOmits.
	errContains, errOmits string
	// entries is the expected number of audit entries. Zero means one, and -1 means none.
	entries int
	// object and tenant are the expected subject of the audit entry.
	object string
	tenant fleet.TenantID
	// operation is the expected audit operation if it differs from the command name.
	operation string
	// reason is the expected prefix of the audit reason if the state machine supplies it.
	reason string
	then   func(t *testing.T, v *state.View)
}

func runCases(t *testing.T, cases []testCase) {
	t.Helper()
	for _, tc := range cases {
		t.Run(tc.name, func(t *testing.T) {
			w := populated(t).mustApply(t, tc.given...)
			rows, head := w.rows(t), w.state.Read().AuditHead().Seq
			r := w.apply(t, tc.when)
			w.audit(t)
			entries := w.state.Read().AuditAfter("", head, 1<<20)
			if tc.wantErr != nil {
				tc.checkRejected(t, r.Err)
				if w.rows(t) != rows {
					t.Error("rejected command changed the state")
				}
			} else {
				if r.Err != nil {
					t.Fatalf("unexpected error: %v", r.Err)
				}
				tc.checkAudit(t, entries)
			}
			if tc.then != nil {
				tc.then(t, w.state.Read())
			}
		})
	}
}

func (tc testCase) checkRejected(t *testing.T, err *fleet.Error) {
	t.Helper()
	if err == nil {
		t.Fatal("command was accepted, want an error")
	}
	if !errors.Is(err, tc.wantErr) {
		t.Errorf("kind %s, want %v: %v", err.Kind, tc.wantErr, err)
	}
	if !strings.Contains(err.Message, tc.errContains) {
		t.Errorf("error %q does not contain %q", err.Message, tc.errContains)
	}
	if tc.errOmits != "" && strings.Contains(err.Message, tc.errOmits) {
		t.Errorf("error %q leaks %q", err.Message, tc.errOmits)
	}
}

func (tc testCase) checkAudit(t *testing.T, entries []fleet.AuditEntry) {
	t.Helper()
	want := max(tc.entries, 1)
	if tc.entries < 0 {
		want = 0
	}
	if len(entries) != want {
		t.Fatalf("got %d audit entries, want %d", len(entries), want)
	}
	for _, e := range entries {
		if e.Operation != cmp.Or(tc.operation, tc.when.Type().String()) || e.Name != "tok" || e.Source != "192.0.2.9" || e.RequestID != "req" || !strings.HasPrefix(e.Reason, cmp.Or(tc.reason, "test")) || !e.Time.Equal(noon) {
			t.Errorf("audit entry has the wrong operation, actor, reason or time: %+v", e)
		}
		if tc.object != "" && e.Object != tc.object || e.Tenant != tc.tenant {
			t.Errorf("audit entry is for %s of %q, want %s of %q", e.Object, e.Tenant, tc.object, tc.tenant)
		}
		if containsSecret(t, e) {
			t.Errorf("audit entry contains a secret: %s %s", e.Before, e.After)
		}
	}
}

func TestAudit_NoSecrets(t *testing.T) {
	w := populated(t)
	es := w.audit(t)
	if len(es) < 20 {
		t.Fatal(len(es))
	}
	for _, e := range es {
		if containsSecret(t, e) {
			t.Errorf("%s: %s %s", e.Operation, e.Before, e.After)
		}
	}
	// Check that the detector works.
	if !containsSecret(t, fleet.AuditEntry{After: []byte(`{"hash":"SEhISEhISEhISEhISEhISEhISEhISEhISEhISEhISEg="}`)}) {
		t.Error("containsSecret missed a token hash")
	}
	if !slices.ContainsFunc(es, func(e fleet.AuditEntry) bool { return len(e.After) > 0 && e.Before == nil }) {
		t.Error("no audit entry for a created object")
	}
}
