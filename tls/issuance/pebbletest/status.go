package pebbletest

import (
	"encoding/json"
	"math/big"
	"testing"
)

// Status returns the status of an issued certificate, "Valid" or "Revoked", and the RFC 5280 revocation reason.
func (p *Pebble) Status(t *testing.T, serial *big.Int) (status string, reason int) {
	t.Helper()
	b, err := p.get(t.Context(), p.management+"/cert-status-by-serial/"+serial.Text(16))
	if err != nil {
		t.Fatalf("get certificate status: %v", err)
	}
	var s struct {
		Status string
		Reason int
	}
	if err := json.Unmarshal(b, &s); err != nil {
		t.Fatalf("decode certificate status: %v: %s", err, b)
	}
	return s.Status, s.Reason
}
