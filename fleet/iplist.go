package fleet

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"
)

// IPList is one of a tenant's lists of client addresses; empty is none.
type IPList string

// The lists. An address on several of them counts as on the first in this order.
const (
	ListAllow IPList = "allow"
	ListDeny  IPList = "deny"
	ListGray  IPList = "gray"
)

// IPLists lists the lists, the one that decides first.
var IPLists = []IPList{ListAllow, ListDeny, ListGray}

// Validate reports whether l is one of IPLists.
func (l IPList) Validate() error {
	if !slices.Contains(IPLists, l) {
		return Invalid("list", "%q is not an IP list: use allow, deny or gray", string(l))
	}
	return nil
}

// Limits of the lists of one tenant.
const (
	// MaxListEntries bounds the single entries.
	MaxListEntries = 10_000
	// MaxListChange bounds the entries that one change writes or removes.
	MaxListChange = 500
	// MaxListTTL bounds how long an entry with an end lasts.
	MaxListTTL = 10 * 365 * 24 * time.Hour
	// MaxFeeds bounds the feeds, MaxFeedPrefixes the prefixes of all of them together.
	MaxFeeds        = 32
	MaxFeedPrefixes = 1_000_000
	// MaxFeedBytes bounds the feeds of all tenants together: members keep them in memory.
	MaxFeedBytes = 256 << 20
	// MaxStagedBytes bounds what one tenant has staged of feeds that are not finished.
	MaxStagedBytes = 64 << 20
)

// ListEntry is one target on a list of a tenant. A target is on one list at a time.
type ListEntry struct {
	Tenant TenantID `json:"tenant"`
	// Target is as ParseListTarget returns it.
	Target string `json:"target"`
	List   IPList `json:"list"`
	// ExpiresAt ends the entry: nodes stop to apply it by their own clocks. Zero lasts.
	ExpiresAt time.Time `json:"expires_at,omitzero"`
	Reason    string    `json:"reason,omitempty"`
	// CreatedBy is who put it there; Trigger is the trigger that did.
	CreatedBy string    `json:"by"`
	Trigger   TriggerID `json:"trigger,omitempty"`
	Meta
}

// Expired reports whether e is not applied any more at now.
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
		return Invalid("target", "%q is written %q", e.Target, target)
	}
	if err := e.List.Validate(); err != nil {
		return err
	}
	return validateListing(e.ExpiresAt, e.Reason)
}

func validateListing(end time.Time, reason string) error {
	if y := end.UTC().Year(); !end.IsZero() && (y < 2000 || y > 9999) {
		return Invalid("expires_at", "an entry cannot end in the year %d", y)
	}
	if len(reason) > MaxCommentLength {
		return NewError(ErrTooLarge, "reason", "the reason has %d bytes; the limit is %d", len(reason), MaxCommentLength)
	}
	return nil
}

// Beginnings of targets that are not addresses. Nodes find them in databases that their operator supplies.
const (
	TargetCountry = "country:"
	TargetASN     = "asn:"
	// TargetDatacenter is every address of a hosting provider.
	TargetDatacenter = "datacenter"
)

// ParseListTarget reads what may be on a list: an address, a range such as 203.0.113.0/24, country:DE, asn:64500 or
// datacenter. It returns the one way in which it is written.
func ParseListTarget(text string) (string, error) {
	text = strings.TrimSpace(text)
	if text == TargetDatacenter {
		return text, nil
	}
	if code, ok := strings.CutPrefix(text, TargetCountry); ok {
		code = strings.ToUpper(code)
		if len(code) != 2 || strings.Trim(code, "ABCDEFGHIJKLMNOPQRSTUVWXYZ") != "" {
			return "", Invalid("target", "%.40q is not a country: use two letters of ISO 3166, such as country:DE", text)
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

// ParseListPrefix reads an address or a range of addresses. Addresses of IPv4 within IPv6 are those of IPv4; bits behind the
// range are dropped.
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
		return netip.Prefix{}, Invalid("target", "%.60q is not an address: use one such as 203.0.113.7 or 2001:db8::/32, country:DE, asn:64500 or datacenter", text)
	}
	if p.Bits() == 0 {
		return netip.Prefix{}, Invalid("target", "%s is every address: set the mode of the host instead (fleetctl mode set)", text)
	}
	return p.Masked(), nil
}

// PrefixTarget is how a prefix is written as a target.
func PrefixTarget(p netip.Prefix) string {
	if p.IsSingleIP() {
		return p.Addr().String()
	}
	return p.String()
}

// Feed is a large list that is imported as a whole, such as the address ranges of a provider. Its prefixes are in chunks of
// their own (package iplist), so that a change of one moves one chunk.
type Feed struct {
	Tenant    TenantID  `json:"tenant"`
	Name      FeedName  `json:"name"`
	List      IPList    `json:"list"`
	ExpiresAt time.Time `json:"expires_at,omitzero"`
	Reason    string    `json:"reason,omitempty"`
	CreatedBy string    `json:"by"`
	Prefixes  int       `json:"prefixes"`
	// Bytes is the size of all chunks.
	Bytes int `json:"bytes"`
	// Chunks are in the order of their addresses.
	Chunks []Digest `json:"chunks"`
	Meta
}

// FeedName names a feed within a tenant.
type FeedName string

// Expired reports whether f is not applied any more at now.
func (f Feed) Expired(now time.Time) bool { return expired(f.ExpiresAt, now) }

// Validate checks the invariants of f but for its chunks.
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

// FeedChunk is a part of a feed.
type FeedChunk struct {
	Tenant TenantID `json:"tenant"`
	Feed   FeedName `json:"feed"`
	Digest Digest   `json:"digest"`
	Data   []byte   `json:"data"`
}

// ListsBundle is what nodes get of one tenant's lists. A tenant without any has none.
type ListsBundle struct {
	Tenant TenantID `json:"tenant"`
	// Entries are chunks of single entries, each a JSON list of BundleEntry.
	Entries []Digest     `json:"entries,omitempty"`
	Feeds   []BundleFeed `json:"feeds,omitempty"`
}

// BundleEntry is one entry of a list.
type BundleEntry struct {
	Target string `json:"t"`
	List   IPList `json:"l"`
	// Until is the end in Unix seconds; 0 lasts.
	Until int64 `json:"u,omitempty"`
}

// BundleFeed is one feed.
type BundleFeed struct {
	List   IPList   `json:"list"`
	Until  int64    `json:"until,omitempty"`
	Chunks []Digest `json:"chunks"`
}

// UnixExpiry is an end as bundles have it.
func UnixExpiry(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return t.Unix()
}
