package fleet_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
)

// duties is the contractual shared-responsibility table: V is vendor, C is client, - is neither and * is either.
const duties = `
D1  * * *
D2  V V C
D3  V V V
D4  V C C
D5  V V C
D6  V V C
D7  V V C
D8  V V C
D9  V V C
D10 V C C
D11 V C C
D12 V V -
D13 V C C
D14 C C C
D15 C C C
D16 C C -
D17 V C C
D18 - C C
D19 V C C
D20 V C C
D21 * * *
D22 * * *
D23 * * *
D24 * * *
D25 * * *`

func TestAuthorize(t *testing.T) {
	rows := strings.Split(strings.TrimSpace(duties), "\n")
	if len(rows) != len(fleet.Duties) {
		t.Fatalf("got %d duties, want %d", len(fleet.Duties), len(rows))
	}
	for i, row := range rows {
		cells := strings.Fields(row)
		if d := fleet.Duties[i]; string(d.ID) != cells[0] || d.Title == "" || len(d.Owner) != len(fleet.Forms) {
			t.Errorf("row %d is %+v", i, d)
		}
		for j, form := range fleet.Forms {
			for _, party := range []fleet.Party{fleet.Vendor, fleet.Client} {
				allowed := cells[j+1] == "*" || (cells[j+1] == "V" && party == fleet.Vendor) ||
					(cells[j+1] == "C" && party == fleet.Client)
				err := fleet.Authorize(fleet.DutyID(cells[0]), form, party)
				if allowed != (err == nil) || (err != nil && !errors.Is(err, fleet.ErrDenied)) {
					t.Errorf("%s in %s by the %s: %v", cells[0], form, party, err)
				}
			}
			for _, party := range []fleet.Party{fleet.NoParty, fleet.EitherParty, "", "operator"} {
				if err := fleet.Authorize(fleet.DutyID(cells[0]), form, party); !errors.Is(err, fleet.ErrDenied) {
					t.Errorf("%s in %s by %q: %v", cells[0], form, party, err)
				}
			}
		}
	}
}

func TestAuthorize_ErrorMessages(t *testing.T) {
	for _, tc := range []struct {
		duty    fleet.DutyID
		form    fleet.Form
		party   fleet.Party
		wantErr string
	}{
		{fleet.DutyPatching, fleet.Hybrid, fleet.Vendor, "belongs to the client in the form hybrid"},
		{fleet.DutyPatching, fleet.SecurityEdge, fleet.Client, "belongs to the vendor in the form security_edge"},
		{fleet.DutyAttestation, fleet.OnPremise, fleet.Client, "is not provided in the form on_premise"},
		{"D99", fleet.Hybrid, fleet.Vendor, "unknown duty"},
	} {
		if err := fleet.Authorize(tc.duty, tc.form, tc.party); !errors.Is(err, fleet.ErrDenied) ||
			!strings.Contains(err.Error(), tc.wantErr) {
			t.Errorf("got %v, want %q", err, tc.wantErr)
		}
	}
	if err := fleet.Authorize(fleet.DutyPatching, "cloud", fleet.Vendor); !errors.Is(err, fleet.ErrInvalid) {
		t.Errorf("unknown form: got %v, want ErrInvalid", err)
	}
}
