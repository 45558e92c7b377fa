package fsm_test

import (
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func rotateKey(from, to string) command.Body {
	return command.NodeRotate{ID: "n1", From: from, SPKI: to, NotAfter: noon}
}

func TestNodeIdentity(t *testing.T) {
	wantIdentity := func(spki string, generation uint64, locked bool) func(*testing.T, *state.View) {
		return func(t *testing.T, v *state.View) {
			n, _ := v.Node("n1")
			want := fleet.NodeRenewal{Generation: generation}
			if n.Identity.SPKI != spki || n.Renewal != want || (n.Lock != nil) != locked {
				t.Errorf("%+v %+v %+v", n.Identity, n.Renewal, n.Lock)
			}
		}
	}
	once := []command.Body{rotateKey("spki", "k1")}
	twice := []command.Body{rotateKey("spki", "k1"), rotateKey("k1", "k2")}
	locked := []command.Body{rotateKey("spki", "k1"), rotateKey("spki", "stranger")}
	runCases(t, []testCase{
		{name: "rotate", when: rotateKey("spki", "k1"), object: "node/n1", then: wantIdentity("k1", 1, false)},
		{name: "rotate again", given: once, when: rotateKey("k1", "k2"), object: "node/n1", then: wantIdentity("k2", 2, false)},
		{name: "retry after lost response", given: once, when: rotateKey("spki", "k1"), object: "node/n1", then: wantIdentity("k1", 1, false)},
		{name: "second retry", given: append(once, rotateKey("spki", "k1")), when: rotateKey("spki", "k1"), object: "node/n1", then: wantIdentity("k1", 1, false)},
		{name: "renew with same key", given: once, when: rotateKey("k1", "k1"), object: "node/n1", then: wantIdentity("k1", 1, false)},
		{name: "forked key locks node", given: once, when: rotateKey("spki", "stranger"), object: "node/n1", then: wantIdentity("k1", 1, true), operation: "node_lock"},
		{name: "superseded key locks node", given: twice, when: rotateKey("spki", "k1"), object: "node/n1", then: wantIdentity("k2", 2, true), operation: "node_lock"},
		{name: "current key rejected while locked", given: locked, when: rotateKey("k1", "k2"), wantErr: fleet.ErrDenied, errContains: "fleetctl node unlock n1"},
		{name: "current key accepted after unlock", given: append(locked, command.NodeUnlock{ID: "n1"}), when: rotateKey("k1", "k2"), object: "node/n1", then: wantIdentity("k2", 2, false)},
		{name: "clone locks node again after unlock", given: append(locked, command.NodeUnlock{ID: "n1"}), when: rotateKey("spki", "stranger"), object: "node/n1", then: wantIdentity("k1", 1, true), operation: "node_lock"},
		{name: "revoked node", given: []command.Body{command.NodeRevoke{ID: "n1"}}, when: rotateKey("spki", "k1"), wantErr: fleet.ErrDenied, errContains: "was revoked"},
		{name: "lock", when: command.NodeLock{ID: "n1", Reason: "two machines"}, object: "node/n1", then: wantIdentity("spki", 0, true), operation: "node_lock"},
		{name: "lock without reason", when: command.NodeLock{ID: "n1"}, wantErr: fleet.ErrInvalid, errContains: "reason"},
		{name: "lock twice", given: locked, when: command.NodeLock{ID: "n1", Reason: "two machines"}, wantErr: fleet.ErrConflict, errContains: "already locked"},
		{name: "unlock without lock", when: command.NodeUnlock{ID: "n1"}, wantErr: fleet.ErrConflict, errContains: "is not locked"},
		{name: "unlock unknown node", when: command.NodeUnlock{ID: "n9"}, wantErr: fleet.ErrNotFound},
		{name: "revoke locked node", given: locked, when: command.NodeRevoke{ID: "n1"}, object: "node/n1"},
	})
}
