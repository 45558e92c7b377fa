package state

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// groupKey is a decrypted group key and its envelope. Only the envelope is persisted.
type groupKey struct {
	envelope fleet.KeyEnvelope
	key      keyring.GroupKey
}

// keyset maps epochs to the node's group keys. It is copy-on-write.
type keyset map[uint64]groupKey

// with returns k plus the key in e, which replaces any key of the same epoch.
func (k keyset) with(e *fleet.KeyEnvelope, o Options) (keyset, error) {
	if e == nil {
		return k, nil
	}
	if e.Group != o.Group {
		return k, fleet.NewError(fleet.ErrDenied, "envelope", "the key envelope is for group %q, this node is in %q",
			e.Group, o.Group)
	}
	if _, known := k[e.Epoch]; !known && e.Epoch < k.newest() {
		return k, fleet.NewError(fleet.ErrStale, "envelope",
			"the key envelope is for epoch %d of group %s, but this node already has epoch %d", e.Epoch, e.Group, k.newest())
	}
	key, err := keyring.OpenEnvelope(*e, o.Node, o.HPKEPrivate)
	if err != nil {
		return k, fmt.Errorf("decrypt key envelope of epoch %d: %w", e.Epoch, err)
	}
	if old, ok := k[e.Epoch]; ok && old.key == key {
		return k, nil
	}
	next := maps.Clone(k)
	if next == nil {
		next = keyset{}
	}
	next[e.Epoch] = groupKey{envelope: *e, key: key}
	return next, nil
}

// newest returns the highest epoch in k.
func (k keyset) newest() uint64 {
	var highest uint64
	for epoch := range k {
		highest = max(highest, epoch)
	}
	return highest
}

// only returns the keys of the given epochs and of the newest epoch.
func (k keyset) only(epochs map[uint64]bool) keyset {
	highest := k.newest()
	next := keyset{}
	for epoch, key := range k {
		if epochs[epoch] || epoch == highest {
			next[epoch] = key
		}
	}
	return next
}

// envelopes returns the envelopes in epoch order.
func (k keyset) envelopes() []fleet.KeyEnvelope {
	list := make([]fleet.KeyEnvelope, 0, len(k))
	for _, epoch := range sortedKeys(k) {
		list = append(list, k[epoch].envelope)
	}
	return list
}

// checkEpoch rejects certificates encrypted for an earlier epoch than the served certificates, even in a validly signed
// manifest, because a revoked node has the earlier key.
func (t *tree) checkEpoch(served *tree) error {
	if served == nil || len(t.epochs) == 0 || len(served.epochs) == 0 {
		return nil
	}
	next, now := slices.Max(slices.Collect(maps.Keys(t.epochs))), slices.Max(slices.Collect(maps.Keys(served.epochs)))
	if next < now {
		return fleet.NewError(fleet.ErrStale, "epoch",
			"the certificates are encrypted with the group key of epoch %d, but the served certificates use epoch %d",
			next, now)
	}
	return nil
}

// missingKeyError reports that an epoch's group key has not arrived. It is temporary, because the next poll delivers
// the key.
type missingKeyError struct{ epoch uint64 }

func (e missingKeyError) Error() string {
	return fmt.Sprintf("the group key of epoch %d has not arrived yet", e.epoch)
}

// decrypt returns the PKCS #8 private key in s and the epoch of the group key that encrypted it.
func (k keyset) decrypt(group fleet.GroupName, s fleet.Sealed, aad []byte) ([]byte, uint64, error) {
	number, ok := strings.CutPrefix(s.Key, "group/"+string(group)+"/")
	epoch, err := strconv.ParseUint(number, 10, 64)
	if !ok || err != nil {
		return nil, 0, fleet.Invalid("key", "the private key is encrypted with %q, not with a key of group %q", s.Key, group)
	}
	g, ok := k[epoch]
	if !ok {
		return nil, 0, missingKeyError{epoch}
	}
	der, err := g.key.Open(s, aad)
	return der, epoch, err
}
