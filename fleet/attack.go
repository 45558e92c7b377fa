package fleet

import (
	"crypto/sha256"
	"encoding/hex"
	"strconv"
	"strings"
	"time"
)

// AttackGap is the maximum time between consecutive hits of an attack.
const AttackGap = time.Hour

// AttackID identifies an attack by its group and the time of its first hit. The ID remains valid if an earlier hit
// arrives late or two attacks merge.
type AttackID string

// Attack is a series of hits with the same tenant, host, type and parameter that are at most one hour (AttackGap)
// apart. Grouping depends only on the times of the hits, not on their order of arrival.
type Attack struct {
	// ID is the identifier of the attack.
	ID AttackID `json:"attack_id"`
	// Tenant is the tenant that owns the host.
	Tenant TenantID `json:"tenant"`
	// Host is the attacked hostname.
	Host HostName `json:"host"`
	// Type is the attack type, such as sqli.
	Type AttackType `json:"type"`
	// Parameter is the name of the attacked request parameter.
	Parameter string `json:"parameter,omitempty"`
	// First is the time of the first hit.
	First time.Time `json:"first"`
	// Last is the time of the last hit.
	Last time.Time `json:"last"`
	// Hits is the number of hits, including sampled hits that were counted but not stored.
	Hits uint64 `json:"hits"`
	// Blocked is the number of hits whose requests were blocked.
	Blocked uint64 `json:"blocked"`
}

// AttackGroup returns a hash of the fields that all hits of an attack share.
func (e Event) AttackGroup() string {
	h := sha256.New()
	for _, s := range []string{string(e.Tenant), string(e.Host), string(e.Type), e.Parameter} {
		_, _ = h.Write([]byte(strconv.Itoa(len(s)) + ":" + s)) // hash writes never fail
	}
	return hex.EncodeToString(h.Sum(nil)[:12])
}

// NewAttackID returns the ID of the attack in group that has a hit at the given time.
func NewAttackID(group string, at time.Time) AttackID {
	return AttackID(group + "-" + strconv.FormatInt(at.UnixNano(), 36))
}

// ParseAttackID returns the group and time encoded in id.
func ParseAttackID(id AttackID) (group string, at time.Time, err error) {
	group, timestamp, _ := strings.Cut(string(id), "-")
	n, err := strconv.ParseInt(timestamp, 36, 64)
	if raw, hexErr := hex.DecodeString(group); err == nil && hexErr == nil && len(raw) == 12 && n >= 0 && NewAttackID(group, time.Unix(0, n)) == id {
		return group, time.Unix(0, n).UTC(), nil
	}
	return "", time.Time{}, Invalid("attack_id", "invalid attack ID %.100q: run 'fleetctl attack list' to find the ID", string(id))
}
