package fleet

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"
)

// IPList names one of a tenant's IP lists. The empty value means no list.
type IPList string

// IP lists. If an address is on several lists, the first in this order applies.
const (
	ListAllow IPList = "allow"
	ListDeny  IPList = "deny"
	ListGray  IPList = "gray"
)

// IPLists contains all lists in order of precedence.
var IPLists = []IPList{ListAllow, ListDeny, ListGray}

// Validate returns an error unless l is in IPLists.
func (l IPList) Validate() error {
	if !slices.Contains(IPLists, l) {
		return Invalid("list", "%q is not an IP list: use allow, deny or gray", string(l))
	}
	return nil
}

// IP list limits, per tenant unless noted.
const (
	// MaxListEntries is the maximum number of individual entries.
	MaxListEntries = 10_000
	// MaxListChange is the maximum number of entries that one change adds or removes.
	MaxListChange = 500
	// MaxListTTL is the maximum lifetime of an expiring entry.
	MaxListTTL = 10 * 365 * 24 * time.Hour
	// MaxFeeds is the maximum number of feeds, and MaxFeedPrefixes is their maximum total number of prefixes.
	MaxFeeds        = 32
	MaxFeedPrefixes = 1_000_000
	// MaxFeedBytes is the maximum total size of the feeds of all tenants, which members store in memory.
	MaxFeedBytes = 256 << 20
	// MaxStagedBytes is the maximum size of a tenant's incomplete feed uploads.
	MaxStagedBytes = 64 << 20
)

// ListEntry is an entry on a tenant's IP list. A target can be on only one list at a time.
type ListEntry struct {
	// Tenant is the tenant that owns the list.
	Tenant TenantID `json:"tenant"`
	// Target is an IP address, a CIDR range, country:CODE, asn:NUMBER or datacenter, in canonical form.
	Target string `json:"target"`
	// List is allow, deny or gray.
	List IPList `json:"list"`
	// ExpiresAt is when the entry expires, by each node's clock. It is omitted for permanent entries.
	ExpiresAt time.Time `json:"expires_at,omitzero"`
	// Reason is the justification for the entry.
	Reason string `json:"reason,omitempty"`
	// CreatedBy is the actor that added the entry.
	CreatedBy string `json:"created_by"`
	// Trigger is the trigger that added the entry, if any.
	Trigger TriggerID `json:"trigger,omitempty"`
	Meta
}

// Expired reports whether e has expired at now.
func (e ListEntry) Expired(now time.Time) bool { return expired(e.ExpiresAt, now) }

func expired(end, now time.Time) bool { return !end.IsZero() && !now.Before(end) }

// Validate checks the invariants of e.
func (e ListEntry) Validate() error {
	if err := ValidateID("tenant", e.Tenant); err != nil {
		return err
	}
	if target, err := ParseListTarget(e.Target); err != nil {
		return err
	} else if target != e.Target {
		return Invalid("target", "target %q is not canonical: use %q", e.Target, target)
	}
	if err := e.List.Validate(); err != nil {
		return err
	}
	return validateListing(e.ExpiresAt, e.Reason)
}

func validateListing(end time.Time, reason string) error {
	if y := end.UTC().Year(); !end.IsZero() && (y < 2000 || y > 9999) {
		return Invalid("expires_at", "an entry cannot expire in the year %d", y)
	}
	if len(reason) > MaxCommentLength {
		return NewError(ErrTooLarge, "reason", "the reason has %d bytes; the limit is %d", len(reason), MaxCommentLength)
	}
	return nil
}

// Prefixes of targets that are not addresses. Nodes resolve them with operator-supplied databases.
const (
	TargetCountry = "country:"
	TargetASN     = "asn:"
	// TargetDatacenter matches all addresses of hosting providers.
	TargetDatacenter = "datacenter"
)

// ParseListTarget returns the canonical form of a target: an address, a range such as 203.0.113.0/24, country:DE,
// asn:64500 or datacenter.
func ParseListTarget(text string) (string, error) {
	text = strings.TrimSpace(text)
	if text == TargetDatacenter {
		return text, nil
	}
	if code, ok := strings.CutPrefix(text, TargetCountry); ok {
		code = strings.ToUpper(code)
		if len(code) != 2 || strings.Trim(code, "ABCDEFGHIJKLMNOPQRSTUVWXYZ") != "" {
			return "", Invalid("target", "%.40q is not a country: use an ISO 3166 two-letter code, such as country:DE", text)
		}
		return TargetCountry + code, nil
	}
	if number, ok := strings.CutPrefix(text, TargetASN); ok {
		n, err := strconv.ParseUint(number, 10, 32)
		if err != nil || n == 0 {
			return "", Invalid("target", "%.40q is not an autonomous system: use its number, such as asn:64500", text)
		}
		return TargetASN + strconv.FormatUint(n, 10), nil
	}
	p, err := ParseListPrefix(text)
	if err != nil {
		return "", err
	}
	return PrefixTarget(p), nil
}

// ParseListPrefix parses an address or a CIDR range. It unmaps IPv4-mapped IPv6 addresses and clears host bits.
func ParseListPrefix(text string) (netip.Prefix, error) {
	if a, err := netip.ParseAddr(text); err == nil && a.Zone() == "" {
		a = a.Unmap()
		return netip.PrefixFrom(a, a.BitLen()), nil
	}
	p, err := netip.ParsePrefix(text)
	if err == nil && p.Addr().Is4In6() {
		p = netip.PrefixFrom(p.Addr().Unmap(), p.Bits()-96)
	}
	if err != nil || !p.IsValid() {
		return netip.Prefix{}, Invalid("target",
			"%.60q is not an address: use a target such as 203.0.113.7, 2001:db8::/32, country:DE, asn:64500 or datacenter",
			text)
	}
	if p.Bits() == 0 {
		return netip.Prefix{}, Invalid("target",
			"%s matches every address: set the mode of the host instead (fleetctl mode set)", text)
	}
	return p.Masked(), nil
}

// PrefixTarget returns the canonical target for p.
func PrefixTarget(p netip.Prefix) string {
	if p.IsSingleIP() {
		return p.Addr().String()
	}
	return p.String()
}

// Feed is a large IP list that is imported as a whole, such as the ranges of a provider. Its prefixes are stored in
// chunks (see package iplist), so changing a prefix transfers only one chunk.
type Feed struct {
	// Tenant is the tenant that owns the feed.
	Tenant TenantID `json:"tenant"`
	// Name is the name of the feed, unique within the tenant.
	Name FeedName `json:"name"`
	// List is allow, deny or gray.
	List IPList `json:"list"`
	// ExpiresAt is when the feed expires. It is omitted for permanent feeds.
	ExpiresAt time.Time `json:"expires_at,omitzero"`
	// Reason is the justification for the feed.
	Reason string `json:"reason,omitempty"`
	// CreatedBy is the actor that imported the feed.
	CreatedBy string `json:"created_by"`
	// Prefixes is the number of address prefixes in the feed.
	Prefixes int `json:"prefixes"`
	// Bytes is the total size of the chunks.
	Bytes int `json:"bytes"`
	// Chunks is the list of chunk digests in address order.
	Chunks []Digest `json:"chunks"`
	Meta
}

// FeedName identifies a feed within a tenant.
type FeedName string

// Expired reports whether f has expired at now.
func (f Feed) Expired(now time.Time) bool { return expired(f.ExpiresAt, now) }

// Validate checks the invariants of f, excluding its chunks.
func (f Feed) Validate() error {
	if err := ValidateID("tenant", f.Tenant); err != nil {
		return err
	}
	if err := ValidateID("feed", f.Name); err != nil {
		return err
	}
	if err := f.List.Validate(); err != nil {
		return err
	}
	return validateListing(f.ExpiresAt, f.Reason)
}

// FeedChunk is a chunk of a feed.
type FeedChunk struct {
	// Tenant is the tenant that owns the feed.
	Tenant TenantID `json:"tenant"`
	// Feed is the name of the feed.
	Feed FeedName `json:"feed"`
	// Digest is the digest of the data.
	Digest Digest `json:"digest"`
	// Data is the encoded list of prefixes.
	Data []byte `json:"data"`
}

// ListsBundle is a tenant's IP lists as sent to nodes. A tenant without lists has no bundle.
type ListsBundle struct {
	// Tenant is the tenant that owns the lists.
	Tenant TenantID `json:"tenant"`
	// Entries is the list of digests of the entry chunks. Each chunk is a JSON array of BundleEntry.
	Entries []Digest `json:"entries,omitempty"`
	// Feeds is the list of the tenant's feeds.
	Feeds []BundleFeed `json:"feeds,omitempty"`
}

// BundleEntry is a list entry as sent to nodes.
type BundleEntry struct {
	// Target is the canonical target.
	Target string `json:"t"`
	// List is allow, deny or gray.
	List IPList `json:"l"`
	// Until is the expiry time in Unix seconds. 0 means never.
	Until int64 `json:"u,omitempty"`
}

// BundleFeed is a feed as sent to nodes.
type BundleFeed struct {
	// List is allow, deny or gray.
	List IPList `json:"list"`
	// Until is the expiry time in Unix seconds. 0 means never.
	Until int64 `json:"until,omitempty"`
	// Chunks is the list of chunk digests in address order.
	Chunks []Digest `json:"chunks"`
}

// UnixExpiry returns t in Unix seconds, or 0 if t is zero.
func UnixExpiry(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return t.Unix()
}
