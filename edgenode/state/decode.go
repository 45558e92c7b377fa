package state

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net/netip"
	"slices"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/iplist"
	"github.com/edgefleet/edgefleet/fleet/rules"
	"github.com/edgefleet/edgefleet/fleet/sys/buildinfo"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/alpn"
	"github.com/edgefleet/edgefleet/tls/keyring"
	"github.com/edgefleet/edgefleet/tls/sni"
)

// maxChainBytes limits a certificate chain. maxChallengeBytes limits a challenge's token and response.
const (
	maxChainBytes     = 64 << 10
	maxChallengeBytes = 1 << 10
)

// maxAllowedOrigins matches the limit in Tenant.Validate.
const maxAllowedOrigins = 64

// newerFormatError rejects a bundle whose format is too new for this node.
type newerFormatError struct{ format int }

func (newerFormatError) Error() string {
	return fmt.Sprintf("the bundle has settings that node release %s does not support", buildinfo.Version)
}

// decode decodes a bundle into v. format must point to v's format field. A newerFormatError takes precedence over
// decoding errors.
func decode(b []byte, v any, format *int) error {
	err := fleet.DecodeStrict(b, v)
	if err != nil {
		var header struct {
			Format int `json:"format"`
		}
		if json.Unmarshal(b, &header) == nil {
			*format = header.Format
		}
	}
	if *format > fleet.BundleFormat {
		return newerFormatError{*format}
	}
	return err
}

func decodeConfig(tenant fleet.TenantID, b []byte, o Options) (tenantBundle, error) {
	var c fleet.ConfigBundle
	if err := decode(b, &c, &c.Format); err != nil {
		return tenantBundle{}, err
	}
	if err := checkTenant(tenant, c.Tenant); err != nil {
		return tenantBundle{}, err
	}
	if err := checkLimit("hosts", len(c.Hosts), fleet.MaxHostsPerTenant); err != nil {
		return tenantBundle{}, err
	}
	if err := checkLimit("allowed_origins", len(c.AllowedOrigins), maxAllowedOrigins); err != nil {
		return tenantBundle{}, err
	}
	p := tenantBundle{hosts: make([]*Host, 0, len(c.Hosts))}
	seen := make(map[fleet.HostName]bool, len(c.Hosts))
	for _, hc := range c.Hosts {
		h, err := NewHost(tenant, hc, c.AllowedOrigins, o.OwnAddresses)
		if err != nil {
			return tenantBundle{}, fmt.Errorf("host %q: %w", hc.Name, err)
		}
		if seen[h.Name] {
			return tenantBundle{}, fleet.NewError(fleet.ErrConflict, "host", "host %s appears twice in the bundle", h.Name)
		}
		seen[h.Name] = true
		p.hosts = append(p.hosts, h)
	}
	return p, nil
}

// NewHost builds a Host from a tenant's configuration. It repeats all validation instead of trusting the control plane.
func NewHost(tenant fleet.TenantID, c fleet.HostConfig, allowed []netip.Prefix, own []netip.Addr) (*Host, error) {
	check := fleet.Host{
		Name:   c.Name,
		Tenant: tenant, Spec: fleet.HostSpec{
			Origins: c.Origins, Mode: c.Mode, Regions: c.Regions, TLS: c.TLS, Forwarding: c.Forwarding,
			FailPolicy: c.FailPolicy, Sensitivity: c.Sensitivity, Instance: c.Instance,
		},
	}
	if err := check.Validate(); err != nil {
		return nil, err
	}
	h := &Host{
		Name: c.Name, Tenant: tenant, Mode: c.Mode, AllowedOrigins: allowed, Forwarding: c.Forwarding,
		Plain: c.PlainHTTP, Contested: c.Contested, FailPolicy: c.FailPolicy, Sensitivity: c.Sensitivity,
		Instance: c.Instance,
	}
	if err := h.applyTLSPolicy(check.Spec); err != nil {
		return nil, err
	}
	for _, origin := range c.Origins {
		e, err := origin.Parse()
		if err != nil {
			return nil, err
		}
		if a, err := netip.ParseAddr(e.Host); err == nil {
			if err := fleet.CheckOriginAddr(a, allowed, own); err != nil {
				return nil, err
			}
		}
		h.Origins = append(h.Origins, e)
	}
	return h, nil
}

func decodeRuleset(tenant fleet.TenantID, b []byte, before *rules.Set) (tenantBundle, error) {
	var r fleet.RulesetBundle
	if err := decode(b, &r, &r.Format); err != nil {
		return tenantBundle{}, err
	}
	if err := checkTenant(tenant, r.Tenant); err != nil {
		return tenantBundle{}, err
	}
	if err := checkLimit("rules", len(r.Rules), fleet.MaxRulesPerTenant); err != nil {
		return tenantBundle{}, err
	}
	set, err := before.Recompile(r.Rules)
	return tenantBundle{rules: set}, err
}

// decodeLists builds a tenant's IP list table. It reuses unchanged parts of before, the served table.
func decodeLists(
	tenant fleet.TenantID, b []byte, before *iplist.Table, fetch func(fleet.Digest) ([]byte, error),
) (tenantBundle, error) {
	var l fleet.ListsBundle
	if err := fleet.DecodeStrict(b, &l); err != nil {
		return tenantBundle{}, err
	}
	if err := checkTenant(tenant, l.Tenant); err != nil {
		return tenantBundle{}, err
	}
	p := tenantBundle{extraBlobs: slices.Clone(l.Entries)}
	for _, f := range l.Feeds {
		p.extraBlobs = append(p.extraBlobs, f.Chunks...)
	}
	var err error
	p.lists, err = iplist.Load(l, before, fetch)
	return p, err
}

// decodeCerts decrypts a tenant's certificates, reusing those in before. A renewal changes few of them, and decrypting
// all would take CPU time from handshakes.
func decodeCerts(
	tenant fleet.TenantID, b []byte, group fleet.GroupName, keys keyset, before map[fleet.Digest]decryptedCert,
) (tenantBundle, error) {
	var c fleet.CertsBundle
	if err := fleet.DecodeStrict(b, &c); err != nil {
		return tenantBundle{}, err
	}
	if err := checkTenant(tenant, c.Tenant); err != nil {
		return tenantBundle{}, err
	}
	if err := checkLimit("certificates", len(c.Certificates), fleet.MaxHostsPerTenant); err != nil {
		return tenantBundle{}, err
	}
	if err := checkLimit("challenges", len(c.Challenges), fleet.MaxHostsPerTenant); err != nil {
		return tenantBundle{}, err
	}
	p := tenantBundle{
		epochs: map[uint64]bool{}, decrypted: make(map[fleet.Digest]decryptedCert, len(c.Certificates)),
		validations: map[fleet.HostName]*tls.Certificate{},
	}
	// A host has two certificates during a replacement. Sort by generation, because the table serves the last entry.
	slices.SortStableFunc(c.Certificates, func(a, b fleet.BundleCert) int { return cmp.Compare(a.Generation, b.Generation) })
	for _, bc := range c.Certificates {
		encoded, err := json.Marshal(bc)
		if err != nil {
			return tenantBundle{}, fmt.Errorf("certificate of %q: %w", bc.Host, err)
		}
		id := fleet.DigestOf(encoded)
		cert, known := before[id]
		if !known {
			if cert.certificate, cert.epoch, err = decryptCertificate(tenant, bc, group, keys); err != nil {
				return tenantBundle{}, fmt.Errorf("certificate of %q: %w", bc.Host, err)
			}
		}
		p.decrypted[id] = cert
		p.epochs[cert.epoch] = true
		p.entries = append(p.entries, sni.Entry{Name: bc.Host, Certificate: cert.certificate})
	}
	if err := checkLimit("origins", len(c.Origins), fleet.MaxHostsPerTenant*fleet.MaxOriginsPerHost); err != nil {
		return tenantBundle{}, err
	}
	var err error
	if p.origins, err = decodeOriginCerts(tenant, c.Origins, group, keys, p.epochs); err != nil {
		return tenantBundle{}, err
	}
	for _, ch := range c.Challenges {
		if _, err := fleet.ParseHost(string(ch.Host)); err != nil {
			return tenantBundle{}, fmt.Errorf("challenge of %q: %w", ch.Host, err)
		}
		if ch.Token == "" || len(ch.Token) > maxChallengeBytes || len(ch.Response) > maxChallengeBytes {
			return tenantBundle{}, fleet.Invalid("challenge",
				"challenge of %s: the token and response must be 1 to %d bytes", ch.Host, maxChallengeBytes)
		}
		switch ch.Type {
		case "":
			p.challenges = append(p.challenges, ch)
		case fleet.ChallengeTLSALPN01:
			var err error
			if p.validations[ch.Host], err = alpn.Certificate(ch.Host, ch.Response); err != nil {
				return tenantBundle{}, err
			}
		// DNS-01 is not served by nodes, and HTTP-01 has an empty type in bundles
		case fleet.ChallengeDNS01, fleet.ChallengeHTTP01:
			fallthrough
		default:
			return tenantBundle{}, fleet.Invalid("challenge", "challenge of %s: nodes do not serve type %q", ch.Host, ch.Type)
		}
	}
	return p, nil
}

// decryptedCert is a certificate with its private key, and the epoch of the group key that decrypted it.
type decryptedCert struct {
	certificate *tls.Certificate
	epoch       uint64
}

// decryptCertificate decrypts the private key, which stays in memory, and verifies that it matches the chain.
func decryptCertificate(
	tenant fleet.TenantID, c fleet.BundleCert, group fleet.GroupName, keys keyset,
) (*tls.Certificate, uint64, error) {
	if _, err := fleet.ParseHost(string(c.Host)); err != nil {
		return nil, 0, err
	}
	if len(c.Chain) > maxChainBytes {
		return nil, 0, fleet.NewError(fleet.ErrTooLarge, "chain", "a chain of %d bytes; the limit is %d",
			len(c.Chain), maxChainBytes)
	}
	der, epoch, err := keys.decrypt(group, c.Key, keyring.CertKeyAAD(tenant, c.Host, c.SPKI, c.Generation))
	if err != nil {
		return nil, 0, err
	}
	defer clear(der)
	cert, err := tls.X509KeyPair([]byte(c.Chain), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}))
	if err != nil {
		return nil, 0, fleet.Invalid("chain", "the key does not match the chain: %v", err)
	}
	if spki := spkiOf(cert.Leaf); spki != c.SPKI {
		return nil, 0, fleet.Invalid("spki", "the leaf has public key %.12s, but the bundle specifies %.12s", spki, c.SPKI)
	}
	if err := cert.Leaf.VerifyHostname(string(c.Host)); err != nil {
		return nil, 0, fleet.Invalid("chain", "the certificate is for another name: %v", err)
	}
	return &cert, epoch, nil
}

func spkiOf(leaf *x509.Certificate) string {
	sum := sha256.Sum256(leaf.RawSubjectPublicKeyInfo)
	return hex.EncodeToString(sum[:])
}

func checkTenant(index, bundle fleet.TenantID) error {
	if index != bundle {
		return fleet.Invalid("tenant", "the bundle names tenant %q", bundle)
	}
	return nil
}

func checkLimit(field string, n, limit int) error {
	if n > limit {
		return fleet.NewError(fleet.ErrTooLarge, field, "%d %s; the limit is %d", n, field, limit)
	}
	return nil
}

// applyTLSPolicy sets the TLS requirements of h from a validated spec.
func (h *Host) applyTLSPolicy(s fleet.HostSpec) error {
	if err := s.CheckCAs(); err != nil {
		return err
	}
	h.MinVersion = tls.VersionTLS12
	if s.TLS.MinVersion == "1.3" {
		h.MinVersion = tls.VersionTLS13
	}
	h.HSTS = s.TLS.HSTS.Header()
	if s.TLS.ClientAuth == fleet.ClientAuthNone {
		return nil
	}
	var err error
	if h.ClientCAs, err = fleet.ParseCAs("tls.client_ca", s.TLS.ClientCA); err != nil {
		return err
	}
	h.ClientAuth = s.TLS.ClientAuth
	sum := sha256.Sum256([]byte(string(s.TLS.ClientAuth) + "\n" + s.TLS.ClientCA))
	h.ClientPolicy = hex.EncodeToString(sum[:])
	return nil
}

// Check loads a tenant's hosts or rules bundle with the same code and limits as a node.
func Check(ctx context.Context, kind fleet.ManifestKind, b []byte) error {
	var header struct {
		Tenant fleet.TenantID `json:"tenant"`
	}
	if err := json.Unmarshal(b, &header); err != nil {
		return fleet.Invalid("bundle", "invalid JSON: %v", err)
	}
	l := loader{
		options: Options{Telemetry: observability.Discard()},
		fetch:   func(context.Context, fleet.Digest) ([]byte, error) { return b, nil },
	}
	_, err := l.loadBundle(ctx, kind, header.Tenant, fleet.DigestOf(b))
	return err
}
