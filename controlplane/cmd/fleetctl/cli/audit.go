package cli

import (
	"bufio"
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/audit"
	"github.com/edgefleet/edgefleet/fleet/sys/atomicfile"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

func (a *app) auditCommand() *cobra.Command {
	return commandGroup("audit", "View, export and verify the audit log",
		"Every change is recorded in the audit log. Entries form a hash chain that the control plane signs,\n"+
			"so modified or removed entries are detectable.",
		a.auditList(), a.auditVerify(), a.auditExport(), a.auditKey())
}

// auditFilterFlags registers the filter flags, except for the time range.
func auditFilterFlags(cmd *cobra.Command) *client.AuditFilter {
	q, f := &client.AuditFilter{}, cmd.Flags()
	f.StringVar(&q.Actor, "actor", "", "filter by actor, such as token/tok-1 or leader/hosts")
	f.StringVar(&q.Object, "object", "", "filter by object, such as host/shop.example.com")
	f.StringVar(&q.Operation, "operation", "", "filter by operation, such as host_put")
	f.StringVar(&q.RequestID, "request-id", "", "filter by request ID (the X-Request-Id response header)")
	return q
}

func (a *app) auditList() *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List audit entries, oldest first", Args: exactArgs(), Annotations: allowStale(),
		Long: "List audit entries, oldest first. Tenants see their own entries. Operators see all entries, or one\n" +
			"tenant's with --tenant. With --follow and -o json, each entry is printed on one line.",
		Example: "  fleetctl audit list --newest -n 20\n  fleetctl audit list --object host/shop.example.com --since " +
			"7d --all\n  fleetctl audit list --follow",
	}
	q, times := auditFilterFlags(cmd), a.timeFlags(cmd)
	f := cmd.Flags()
	after := f.Uint64("after", 0, "list entries after this sequence number, or before it with --newest")
	newest := f.Bool("newest", false, "list the newest entries first")
	follow := f.Bool("follow", false, "stream new entries until interrupted")
	limit := f.IntP("limit", "n", 50, "maximum number of results")
	all := f.Bool("all", false, "list all results")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := times(&q.Since, &q.Until); err != nil {
			return err
		}
		n, err := resolveLimit(cmd, *limit, *all)
		if err != nil {
			return err
		}
		s, err := a.session()
		if err != nil {
			return err
		}
		q.Tenant, q.Newest = fleet.TenantID(a.flags.tenant), *newest
		switch {
		case *follow && *newest:
			return usagef(cmd, "--follow and --newest are mutually exclusive")
		case *follow:
			return a.auditFollow(cmd.Context(), s, *q, *after)
		}
		cursor := ""
		if *after > 0 {
			cursor = strconv.FormatUint(*after, 10)
		}
		header := []string{"SEQ", "TIME", "ACTOR", "PARTY", "OPERATION", "OBJECT", "TENANT", "REASON"}
		items, err := s.ListAuditEntries(cmd.Context(), *q, client.Cursor(&cursor), client.Limit(n), s.recordItems)
		if err != nil {
			return err
		}
		return printTable(s, items, header, func(e fleet.AuditEntry) []any {
			return []any{e.Seq, a.age(e.Time), e.Name, e.Party, e.Operation, e.Object, e.Tenant, e.Reason}
		})
	}
	return cmd
}

// followInterval is the polling interval of --follow.
const followInterval = time.Second

// auditFollow streams the entries that follow sequence number after. If after is 0, it starts at the end of the log.
func (a *app) auditFollow(ctx context.Context, s *session, q client.AuditFilter, after uint64) error {
	if after == 0 {
		newest, err := s.ListAuditEntries(ctx, client.AuditFilter{Newest: true}, client.Limit(1))
		if err != nil {
			return err
		}
		for _, e := range newest {
			after = e.Seq
		}
	}
	for {
		cursor := strconv.FormatUint(after, 10)
		s.items = nil
		entries, err := s.ListAuditEntries(ctx, q, client.Cursor(&cursor), s.recordItems)
		if err != nil {
			return err
		}
		for i, e := range entries {
			after = e.Seq
			if err := a.printAuditEntry(s.items[i], e); err != nil {
				return err
			}
		}
		if !retry.Sleep(ctx, followInterval) {
			return ctx.Err()
		}
	}
}

func (a *app) printAuditEntry(raw json.RawMessage, e fleet.AuditEntry) error {
	if a.isJSON() {
		return write(a.Out, append(raw[:len(raw):len(raw)], '\n'))
	}
	return write(a.Out, fmt.Appendf(nil, "%8d  %s  %-24s  %-18s  %s  %s\n", e.Seq, e.Time.UTC().Format(time.RFC3339),
		sanitize(e.Name), sanitize(e.Operation), sanitize(e.Object), sanitize(e.Reason)))
}

func (a *app) auditKey() *cobra.Command {
	return &cobra.Command{
		Use: "key [FILE]", Short: "Show the public key that verifies audit exports", Args: maxArgs("FILE"),
		ValidArgsFunction: completeFiles,
		Long: "Print the audit public key (Ed25519, PEM), or write it to FILE.\n\n" +
			"Give auditors the key and its fingerprint over a separate channel. Verifying an export with its\n" +
			"embedded key does not prove who created it.",
		Example: "  fleetctl audit key audit-key.pem\n  fleetctl audit verify audit.ndjson --key audit-key.pem",
		RunE: a.withSession(func(cmd *cobra.Command, s *session, args []string) error {
			k, err := s.GetAuditKey(cmd.Context())
			switch {
			case err != nil:
				return err
			case len(args) > 0:
				if err := replaceFile(args[0], atomicfile.Bytes([]byte(k.PEM))); err != nil {
					return fleet.Invalid("file", "write %s: %v", args[0], err)
				}
				a.notef("wrote the audit key of cluster %s to %s (fingerprint %s)", k.Cluster, args[0], k.Fingerprint)
				return nil
			case a.isJSON():
				return a.printValue(k)
			}
			a.notef("audit key of cluster %s, fingerprint %s", k.Cluster, k.Fingerprint)
			return write(a.Out, []byte(k.PEM))
		}),
	}
}

// auditExporter downloads an audit export in parts and verifies each part.
type auditExporter struct {
	session  *session
	verifier *audit.Verifier
	tenant   string
	from, to uint64
}

func (p *auditExporter) each(ctx context.Context, fn func(part []byte) error) error {
	for {
		raw, err := p.session.ExportAudit(ctx,
			client.AuditExport{Tenant: fleet.TenantID(p.tenant), From: max(p.from, 1), To: p.to})
		if err != nil {
			return err
		}
		for line := range bytes.Lines(raw) {
			if err := p.verifier.Line(line); err != nil {
				return fmt.Errorf("the API returned an invalid export: %w", err)
			}
		}
		if err := fn(raw); err != nil {
			return err
		}
		next, until := p.verifier.Next()
		if next == 0 || next > until {
			return nil // Verifier.Finish reports an incomplete export
		}
		p.from, p.to = next, until
	}
}

func (a *app) auditExport() *cobra.Command {
	cmd := &cobra.Command{
		Use: "export FILE", Short: "Export audit entries for offline verification", Args: exactArgs("FILE"),
		ValidArgsFunction: completeFiles,
		Long: "Write audit entries, signed checkpoints and a signed trailer to FILE (mode 0600) as newline-delimited\n" +
			"JSON. Use - for standard output.\n\n" +
			"The export is written to FILE.part and renamed when complete. Rerun the command to resume an\n" +
			"interrupted export. A tenant's export contains only its own entries, each with an inclusion proof.",
		Example: "  fleetctl audit export audit.ndjson && fleetctl audit verify audit.ndjson --key audit-key.pem\n  " +
			"fleetctl audit export --from 120001 audit-since.ndjson",
	}
	from := cmd.Flags().Uint64("from", 1, "sequence number of the first entry")
	to := cmd.Flags().Uint64("to", 0, "sequence number of the last entry (default: the newest)")
	cmd.RunE = a.withSession(func(cmd *cobra.Command, s *session, args []string) error {
		p := auditExporter{session: s, verifier: audit.NewVerifier(nil), tenant: a.flags.tenant, from: *from, to: *to}
		if args[0] == "-" {
			return p.each(cmd.Context(), func(part []byte) error { return write(a.Out, part) })
		}
		if err := p.toFile(cmd.Context(), args[0]); err != nil {
			return err
		}
		r, err := p.verifier.Finish()
		if err != nil {
			return err
		}
		a.notef("exported %d audit entries (%d to %d) to %s", r.Entries, r.From, r.To, args[0])
		return nil
	})
	return cmd
}

// toFile writes the export to path.part, resuming an interrupted export, and renames it to path when complete.
func (p *auditExporter) toFile(ctx context.Context, path string) error {
	f, err := os.OpenFile(path+".part", os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return fleet.Invalid("file", "%v", err)
	}
	defer func() { _ = f.Close() }() // already closed on success
	if err := p.resume(f, path); err != nil {
		return err
	}
	if next, until := p.verifier.Next(); next == 0 || next <= until {
		if next > 0 {
			p.from, p.to = next, until
		}
		if err := p.each(ctx, func(part []byte) error { return write(f, part) }); err != nil {
			return err
		}
	}
	if err = errors.Join(f.Sync(), f.Close()); err == nil {
		err = os.Rename(path+".part", path)
	}
	if err != nil {
		return fleet.Invalid("file", "write %s: %v", path, err)
	}
	return nil
}

// resume verifies the existing content of f, truncates it after the last complete part and seeks to the end.
func (p *auditExporter) resume(f *os.File, path string) error {
	in := bufio.NewReaderSize(f, 1<<16)
	complete, at := int64(0), int64(0)
	for {
		b, err := in.ReadBytes('\n')
		if errors.Is(err, io.EOF) || len(b) > audit.MaxLine {
			break
		}
		if err != nil {
			return fleet.Invalid("file", "read %s.part: %v", path, err)
		}
		if err := p.verifier.Line(b); err != nil {
			return fleet.NewError(fleet.ErrCorrupt, "file",
				"the partial export %s.part is corrupt: delete it and retry (%v)", path, err)
		}
		at += int64(len(b))
		if next, _ := p.verifier.Next(); next > 0 {
			complete = at
		}
	}
	if complete != at { // the verifier stopped inside a part, so restart it on the truncated file
		if err := f.Truncate(complete); err != nil {
			return fleet.Invalid("file", "%v", err)
		}
		if _, err := f.Seek(0, io.SeekStart); err != nil {
			return fleet.Invalid("file", "%v", err)
		}
		p.verifier = audit.NewVerifier(nil)
		return p.resume(f, path)
	}
	if err := f.Truncate(complete); err != nil {
		return fleet.Invalid("file", "%v", err)
	}
	if _, err := f.Seek(complete, io.SeekStart); err != nil {
		return fleet.Invalid("file", "%v", err)
	}
	return nil
}

func (a *app) auditVerify() *cobra.Command {
	cmd := &cobra.Command{
		Use: "verify [FILE]", Short: "Verify the integrity of the audit log or an export", Args: maxArgs("FILE"),
		ValidArgsFunction: completeFiles,
		Long: "Verify that no audit entry was modified, removed, inserted or reordered.\n\n" +
			"With FILE, verify an export offline. Without FILE, verify the chain on every member and check that\n" +
			"all members agree. Use --key to check signatures against a trusted key. Without it, the embedded key\n" +
			"is used, which does not authenticate the signer. Exits 1 if verification fails.",
		Example: "  fleetctl audit verify\n  fleetctl audit verify audit.ndjson --key audit-key.pem",
	}
	keyFile := cmd.Flags().String("key", "", "file with the trusted audit key (see 'fleetctl audit key')")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		key, err := a.readAuditKey(*keyFile)
		if err != nil {
			return err
		}
		if len(args) == 0 {
			return a.verifyMembers(cmd.Context(), key)
		}
		r := a.In
		if args[0] != "-" {
			f, err := os.Open(args[0])
			if err != nil {
				return fleet.Invalid("file", "%v", err)
			}
			defer func() { _ = f.Close() }() // read-only
			r = f
		}
		report, err := audit.Verify(r, key)
		if err != nil {
			return fmt.Errorf("%s: %w", args[0], err)
		}
		if a.isJSON() {
			return a.printValue(report)
		}
		return a.printLine("%s", formatAuditReport(report))
	}
	return cmd
}

func formatAuditReport(r audit.Report) string {
	text := fmt.Sprintf("verified %d audit entries of cluster %s (%d to %d); last hash %s", r.Entries, r.Cluster,
		r.From, r.To, r.Hash)
	if r.Tenant != "" {
		text = fmt.Sprintf("verified %d audit entries of tenant %s in cluster %s (between %d and %d)", r.Entries,
			r.Tenant, r.Cluster, r.From, r.To)
	}
	if !r.Pinned {
		text += "\nverified with the embedded key: use --key to authenticate the signer"
	}
	return text
}

func (a *app) readAuditKey(file string) (ed25519.PublicKey, error) {
	if file == "" {
		return nil, nil
	}
	b, err := a.readFile("key", file)
	if err != nil {
		return nil, err
	}
	if block, _ := pem.Decode(b); block != nil {
		if k, err := x509.ParsePKIXPublicKey(block.Bytes); err == nil {
			if key, ok := k.(ed25519.PublicKey); ok {
				return key, nil
			}
		}
	}
	return nil, fleet.Invalid("key",
		"%s contains no PEM-encoded Ed25519 public key: download it with 'fleetctl audit key'", file)
}

// memberVerification is the result of verifying one member's audit chain.
type memberVerification struct {
	Member fleet.MemberID `json:"member"`
	audit.Report
	Error string `json:"error,omitempty"`
}

// verifyMembers verifies each member's copy of the chain up to the newest entry. With a tenant token, it verifies that
// tenant's entries on the responding member only.
func (a *app) verifyMembers(ctx context.Context, key ed25519.PublicKey) error {
	s, err := a.session()
	if err != nil {
		return err
	}
	newest, err := s.ListAuditEntries(ctx, client.AuditFilter{Newest: true}, client.Limit(1))
	if err != nil {
		return err
	}
	if len(newest) == 0 {
		return a.printLine("no audit entries")
	}
	status, err := s.GetCluster(ctx, client.ClusterOptions{})
	if errors.Is(err, fleet.ErrDenied) {
		status = apiv1.ClusterStatus{Members: []apiv1.MemberStatus{{}}} // tenants cannot list members
	} else if err != nil {
		return err
	}
	var out []memberVerification
	failed := 0
	for _, m := range status.Members {
		v := a.verifyMember(ctx, m.Member, newest[0].Seq, key)
		if v.Error == "" && len(out) > 0 && out[0].Error == "" && v.Hash != out[0].Hash {
			v.Error = fmt.Sprintf("chain differs from member %s", out[0].Member)
		}
		if v.Error != "" {
			failed++
		}
		out = append(out, v)
	}
	if err := a.showVerifications(out); err != nil {
		return err
	}
	if failed > 0 {
		return fleet.NewError(fleet.ErrCorrupt, "audit", "audit log verification failed on %d of %d members",
			failed, len(out))
	}
	return nil
}

func (a *app) verifyMember(ctx context.Context, m fleet.Member, to uint64, key ed25519.PublicKey) memberVerification {
	at := *a
	at.flags.stale = m.ID != "" // read the member's own copy instead of the leader's
	if m.API != "" {
		at.flags.addr = []string{m.API}
	}
	s, err := at.session()
	if err != nil {
		return memberVerification{Member: m.ID, Error: err.Error()}
	}
	p := auditExporter{session: s, verifier: audit.NewVerifier(key), from: 1, to: to}
	err = p.each(ctx, func([]byte) error { return nil })
	r, incomplete := p.verifier.Finish()
	v := memberVerification{Member: m.ID, Report: r}
	if err == nil {
		err = incomplete
	}
	if err != nil {
		v.Error = err.Error()
	}
	return v
}

func (a *app) showVerifications(out []memberVerification) error {
	if a.isJSON() {
		return a.printValue(map[string]any{"items": out})
	}
	t := newTable(a.Out, "MEMBER", "ENTRIES", "FROM", "TO", "HASH", "RESULT")
	for _, v := range out {
		result := "verified"
		if v.Error != "" {
			result = v.Error
		}
		t.row(v.Member, v.Entries, v.From, v.To, v.Hash[:min(12, len(v.Hash))], result)
	}
	return t.flush()
}
