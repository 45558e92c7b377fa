package e2e_test

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"math/big"
	"net/http"
	"net/url"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/backup"
	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/deploy/e2e/keyscan"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// Classes of secrets in a fleet.
const (
	classCertKey     = "certificate key"
	classOriginKey   = "origin client-certificate key"
	classAccount     = "ACME account key"
	classCA          = "CA key"
	classManifestKey = "manifest key"
	classAudit       = "audit key"
	classMaster      = "group master"
	classGroup       = "group key"
	classTicket      = "session-ticket key"
	classKEK         = "key-encryption key"
	classRecovery    = "recovery key"
	classMember      = "member identity key"
	classNode        = "node identity key"
	classTSIG        = "TSIG key"
	classAPIToken    = "API token"
	classJoinToken   = "join token"
	classCustomer    = "secret in a request"
	classReceiver    = "integration's address, headers and keys"
	classRelease     = "online release key"
	classSigner      = "release signing key"
)

// secretClasses lists all classes. Each must occur in a run, or the scan would prove nothing about it.
var secretClasses = []string{
	classCertKey, classOriginKey, classAccount, classCA, classManifestKey, classAudit, classMaster, classGroup,
	classTicket, classKEK, classRecovery,
	classMember, classNode, classTSIG, classAPIToken, classJoinToken, classCustomer, classReceiver, classRelease, classSigner,
}

// secrets holds the secrets of a running fleet, as an operator with the KEK could obtain them, and the output captured
// from its processes.
type secrets struct {
	*loadedFleet
	collector    *collector
	tap          *tap
	known        []keyscan.Secret
	seen         map[string]bool
	counts       map[string]int
	uploadedHost fleet.HostName
	receiver     *receiver
	// tsig is the TSIG key of the secondary DNS server at address secondary.
	tsig, secondary string
	// captured holds other output to scan: API responses, snapshots and program output.
	captured map[string][]byte
}

// add records the forms of one secret. Duplicates are counted once.
func (s *secrets) add(found []keyscan.Secret, err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
	fresh := false
	for _, f := range found {
		if key := f.Class + "\x00" + string(f.Value); !s.seen[key] {
			s.seen[key], fresh = true, true
			s.known = append(s.known, f)
		}
	}
	if fresh {
		s.counts[found[0].Class]++
	}
}

func (s *secrets) addValue(class, name string, v []byte) {
	s.t.Helper()
	s.add([]keyscan.Secret{{Class: class, Name: name, Value: v}}, nil)
}

// addToken records the secret part of a token, between its public ID and the CA fingerprint.
func (s *secrets) addToken(class, name, text string) {
	s.t.Helper()
	parts := strings.Split(strings.TrimSpace(text), ".")
	if len(parts) < 3 {
		s.t.Fatalf("%s %s has %d parts", class, name, len(parts))
	}
	s.addValue(class, name, []byte(parts[2]))
}

// collectFiles records the secrets that are stored in files.
func (s *secrets) collectFiles() {
	s.t.Helper()
	s.addToken(classAPIToken, "operator", s.Token)
	s.addToken(classAPIToken, "tenant", s.TenantToken)
	s.add(keyscan.PEM(classRecovery, "recovery.key", read(s.t, s.recovery)))
	s.add(keyscan.PEM(classSigner, "signer.key", read(s.t, filepath.Join(s.dir, "releases", "signer.key"))))
	for pattern, class := range map[string]string{
		"data/m*/identity/*.key": classMember, "data/n*/identity/*.key": classNode,
	} {
		files, err := filepath.Glob(filepath.Join(s.dir, pattern))
		if err != nil {
			s.t.Fatal(err)
		}
		for _, file := range files {
			name, _ := filepath.Rel(s.dir, file)
			switch b := read(s.t, file); {
			case bytes.Contains(b, []byte("PRIVATE KEY")):
				s.add(keyscan.PEM(class, name, b))
			default:
				s.addValue(class, name, b)
			}
		}
	}
	tokens, err := filepath.Glob(filepath.Join(s.dir, "config", "*.token"))
	if err != nil {
		s.t.Fatal(err)
	}
	for _, file := range tokens {
		s.addToken(classJoinToken, filepath.Base(file), string(read(s.t, file)))
	}
}

// collectKEKs records the key-encryption keys in a member's KEK file.
func (s *secrets) collectKEKs(member string) *keyring.KEK {
	s.t.Helper()
	kek, err := keyring.LoadKEK(s.kekFile(member))
	if err != nil {
		s.t.Fatal(err)
	}
	for line := range strings.Lines(string(read(s.t, s.kekFile(member)))) {
		_, text, _ := strings.Cut(strings.TrimSpace(line), ":")
		key, err := base64.StdEncoding.DecodeString(text)
		if err != nil {
			s.t.Fatal(err)
		}
		s.addValue(classKEK, "in "+member+".kek", key)
	}
	return kek
}

// collect decrypts a snapshot and records every secret in it and every key derived from those.
func (s *secrets) collect(snapshot string) {
	s.t.Helper()
	s.collectFiles()
	kek := s.collectKEKs("m1")
	raw := read(s.t, snapshot)
	s.captured["snapshot "+filepath.Base(snapshot)] = raw
	loaded, err := backup.Load(bytes.NewReader(raw), kek)
	if err != nil {
		s.t.Fatal(err)
	}
	v := loaded.State.Read()
	open := func(sealed fleet.Sealed, aad []byte) []byte {
		s.t.Helper()
		plain, err := kek.Open(sealed, aad)
		if err != nil {
			s.t.Fatal(err)
		}
		return plain
	}
	for c := range v.Certificates() {
		s.add(keyscan.DER(classCertKey, fmt.Sprintf("%s %d", c.Host, c.Generation),
			open(c.Key, keyring.CertKeyAAD(c.Tenant, c.Host, c.SPKI, c.Generation))))
	}
	for _, o := range v.Orders() {
		s.add(keyscan.DER(classCertKey, fmt.Sprintf("order of %s %d", o.Host, o.Generation),
			open(o.Key, keyring.CertKeyAAD(o.Tenant, o.Host, o.SPKI, o.Generation))))
	}
	for _, t := range v.Tenants() {
		for _, c := range v.OriginCertsOfTenant(t.ID) {
			s.add(keyscan.DER(classOriginKey, string(c.Host), open(c.Key, keyring.OriginKeyAAD(c.OriginCert))))
		}
	}
	for _, e := range v.EntriesBelow("") {
		var sealed fleet.Sealed
		if err := fleet.DecodeStrict(e.Value, &sealed); err != nil {
			s.t.Fatal(err)
		}
		if strings.HasPrefix(e.Key, keys.ReleaseKeyPrefix) {
			s.add(keyscan.Key(classRelease, e.Key, ed25519.NewKeyFromSeed(open(sealed, keyring.StorageAAD(e.Key)))))
			continue
		}
		var account struct {
			Key []byte `json:"key"`
		}
		if err := json.Unmarshal(open(sealed, keyring.StorageAAD(e.Key)), &account); err != nil {
			s.t.Fatalf("%s: %v", e.Key, err)
		}
		s.add(keyscan.DER(classAccount, e.Key, account.Key))
	}
	s.collectCluster(v, open)
}

// collectCluster records the cluster's secrets and the keys derived from the group master.
func (s *secrets) collectCluster(v *state.View, open func(fleet.Sealed, []byte) []byte) {
	s.t.Helper()
	c, ok := v.Cluster()
	if !ok || len(c.Secrets) == 0 {
		s.t.Fatal("the snapshot has no cluster")
	}
	classes := map[fleet.SecretName]string{
		fleet.SecretMemberCA: classCA, fleet.SecretNodeCA: classCA, fleet.SecretAPICA: classCA,
		fleet.SecretManifestKey: classManifestKey, fleet.SecretAuditKey: classAudit, fleet.SecretGroupMaster: classMaster,
	}
	for name, sealed := range c.Secrets {
		plain := open(sealed, keyring.SecretAAD(c.ID, name))
		switch class := classes[name]; class {
		case "":
			s.t.Errorf("secret %s has no class in this test", name)
		case classCA:
			s.add(keyscan.DER(class, string(name), plain))
		case classManifestKey, classAudit:
			s.add(keyscan.Key(class, string(name), ed25519.NewKeyFromSeed(plain)))
		case classMaster:
			s.addValue(class, string(name), plain)
			for _, g := range v.Groups() {
				s.collectDerived(v, g.Name, plain)
			}
		}
	}
}

// collectDerived records a group's keys for all epochs of this incarnation.
func (s *secrets) collectDerived(v *state.View, g fleet.GroupName, master []byte) {
	s.t.Helper()
	last := v.EpochKey(g)
	for epoch := last; epoch > 0 && epoch > last-v.Epoch(g).Number; epoch-- {
		key, err := keyring.DeriveGroupKey(master, g, epoch)
		if err != nil {
			s.t.Fatal(err)
		}
		s.addValue(classGroup, key.String(), groupKey(s.t, key))
		for _, tenant := range v.Tenants() {
			now := keyring.TicketPeriodOf(time.Now())
			for _, period := range []int64{now - 1, now, now + 1} {
				ticket, err := key.TicketKey(tenant.ID, period)
				if err != nil {
					s.t.Fatal(err)
				}
				s.addValue(classTicket, fmt.Sprintf("of %s in epoch %d", tenant.ID, epoch), ticket[:])
			}
		}
	}
}

// groupKey extracts the raw key by reflection, because GroupKey does not expose it.
func groupKey(t *testing.T, k keyring.GroupKey) []byte {
	t.Helper()
	field := reflect.ValueOf(k).FieldByName("key")
	out := make([]byte, field.Len())
	for i := range out {
		out[i] = byte(field.Index(i).Uint())
	}
	return out
}

// newCertPair returns a PEM certificate chain and key for name, issued by a throwaway CA.
func newCertPair(t *testing.T, name string) (chain, private string) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	signer, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	ca := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "test CA"}, NotBefore: time.Now().Add(-time.Hour),
		NotAfter: time.Now().Add(time.Hour), IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()), Subject: pkix.Name{CommonName: name}, DNSNames: []string{name},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(60 * 24 * time.Hour),
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		KeyUsage:    x509.KeyUsageDigitalSignature,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, ca, key.Public(), signer)
	if err != nil {
		t.Fatal(err)
	}
	root, err := x509.CreateCertificate(rand.Reader, ca, ca, signer.Public(), signer)
	if err != nil {
		t.Fatal(err)
	}
	pkcs8, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})) +
			string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: root})),
		string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: pkcs8}))
}

// provision adds secrets of every kind to the fleet: an uploaded certificate, an origin client certificate, a webhook,
// join tokens and a TSIG key. It also enables debug logging from the next restart on.
func (s *secrets) provision() {
	s.t.Helper()
	ctx, tenant := s.t.Context(), s.tenant(s.t)
	s.uploadedHost = "own.shop.example"
	const origin = "https://127.0.0.9:9443"
	h, err := tenant.CreateHost(ctx, s.Tenant, apiv1.HostCreate{
		Name: string(s.uploadedHost), Origins: []fleet.Origin{{URL: origin}}, Mode: fleet.ModeBlock,
		Certificate: string(fleet.CertificateUploaded),
	})
	if err != nil {
		s.t.Fatal(err)
	}
	traffic := record(s.t, h, "traffic")
	s.setDNS(s.t, traffic.Name, traffic.Type, traffic.Value)
	chain, key := newCertPair(s.t, string(s.uploadedHost))
	s.add(keyscan.PEM(classCertKey, "uploaded", []byte(key)))
	if _, err := tenant.UploadCertificate(ctx, s.Tenant, s.uploadedHost,
		apiv1.CertificateUpload{Certificate: chain, Key: key}); err != nil {
		s.t.Fatal(err)
	}
	chain, key = newCertPair(s.t, "edge.shop.example")
	s.add(keyscan.PEM(classOriginKey, "given", []byte(key)))
	if _, err := tenant.SetOriginCertificate(ctx, s.Tenant, s.uploadedHost,
		apiv1.OriginCertSet{Origin: origin, Certificate: chain, Key: key}); err != nil {
		s.t.Fatal(err)
	}
	s.addWebhook()
	for _, kind := range []fleet.JoinKind{fleet.JoinMember, fleet.JoinNode} {
		token, err := s.operator(s.t).CreateJoinToken(ctx, apiv1.JoinTokenCreate{Kind: kind})
		if err != nil {
			s.t.Fatal(err)
		}
		s.addToken(classJoinToken, "for a "+string(kind), token.Secret)
	}
	secret := make([]byte, 32)
	if _, err := rand.Read(secret); err != nil {
		s.t.Fatal(err)
	}
	s.addValue(classTSIG, "of the secondary", secret)
	s.tsig, s.secondary = base64.StdEncoding.EncodeToString(secret), testenv.LoopbackIP()
	file := filepath.Join(s.dir, "config", "secondary.key")
	write(s.t, file, fmt.Sprintf("key \"secondary.\" {\n\talgorithm hmac-sha256;\n\tsecret %q;\n};\n", s.tsig))
	for _, m := range s.Members {
		write(s.t, s.config(m.ID), edit(string(read(s.t, s.config(m.ID))), []string{
			"log_level: debug", fmt.Sprintf("dns: {secondaries: [{address: '%s:53', tsig_key_file: %s}]}", s.secondary, file),
		}))
	}
	for _, e := range s.Edges {
		write(s.t, s.config(e.ID), edit(string(read(s.t, s.config(e.ID))), []string{"log_level: debug"}))
	}
}

// sendCustomerSecrets sends attacks that contain passwords and tokens, so that their events take every path.
func (s *secrets) sendCustomerSecrets() {
	s.t.Helper()
	page := marker("secrets")
	for i, v := range s.clients {
		password, token := rand.Text(), rand.Text()
		s.addValue(classCustomer, fmt.Sprintf("password %d", i), []byte(password))
		s.addValue(classCustomer, fmt.Sprintf("token %d", i), []byte(token))
		v.expect(s.t, http.StatusForbidden, attack(page)+"&password="+password+"&next="+url.QueryEscape("/?token="+token))
	}
	eventually(s.t, "the events are stored", func() bool { _, ok := eventOf(s.t, s.tenant(s.t), s.Tenant, page); return ok })
}

// rekey starts a new epoch and waits until the certificates have been renewed with new keys.
func (s *secrets) rekey() {
	s.t.Helper()
	s.ctl("group", "rekey", string(fleet.DefaultGroup), "--yes", "--reason", "a node may have been copied")
	eventually(s.t, "every ordered certificate has a new key", func() bool {
		c, err := s.tenant(s.t).GetCertificate(s.t.Context(), s.Tenant, s.Host)
		return err == nil && c.Generation > 1 && c.Verified
	})
}

// transferZone fetches the zone as the secondary.
func (s *secrets) transferZone() {
	s.t.Helper()
	dialer := dns.Client{Net: "tcp", TsigSecret: map[string]string{"secondary.": s.tsig}, Dialer: dialerFrom(s.secondary)}
	eventually(s.t, "the zone is transferred to the secondary", func() bool {
		conn, err := dialer.Dial(s.DNS)
		if err != nil {
			return false
		}
		defer func() { _ = conn.Close() }()
		conn.TsigSecret = dialer.TsigSecret
		q := new(dns.Msg).SetAxfr(string(s.Zone) + ".")
		q.SetTsig("secondary.", dns.HmacSHA256, 300, time.Now().Unix())
		in, err := (&dns.Transfer{Conn: conn, TsigSecret: dialer.TsigSecret}).In(q, s.DNS)
		if err != nil {
			return false
		}
		records := 0
		for e := range in {
			if e.Error != nil {
				return false
			}
			records += len(e.RR)
		}
		return records > 2
	})
}

// capture appends output of a program or the API to the data to scan.
func (s *secrets) capture(name string, b []byte) { s.captured[name] = append(s.captured[name], b...) }
