package delivery

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// secretPrefix is the prefix of Standard Webhooks secrets.
const secretPrefix = "whsec_"

// NewSigningKey returns a random key of the recommended length.
func NewSigningKey() fleet.SigningKey {
	key := make([]byte, 32)
	_, _ = rand.Read(key) // crypto/rand.Read never fails
	return fleet.SigningKey{Key: key}
}

// SecretText formats a key as a Standard Webhooks secret.
func SecretText(k fleet.SigningKey) string {
	return secretPrefix + base64.StdEncoding.EncodeToString(k.Key)
}

// sign returns the Webhook-Signature value, with a signature per key.
func sign(keys []fleet.SigningKey, id string, at time.Time, body []byte) string {
	var out []string
	for _, k := range keys {
		mac := hmac.New(sha256.New, k.Key)
		_, _ = mac.Write([]byte(id + "." + strconv.FormatInt(at.Unix(), 10) + ".")) // hash writes never fail
		_, _ = mac.Write(body)
		out = append(out, "v1,"+base64.StdEncoding.EncodeToString(mac.Sum(nil)))
	}
	return strings.Join(out, " ")
}

func (l *sender) webhook(ctx context.Context, b Batch, now time.Time) Outcome {
	body, contentType, err := Encode(l.Spec, b.Events)
	if err != nil {
		return Outcome{Reason: "failed to encode the events in the configured format"}
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, l.target.URL.String(), bytes.NewReader(body))
	if err != nil {
		return Outcome{Reason: "the URL is invalid"}
	}
	req.Header.Set("Content-Type", contentType)
	req.Header.Set("Webhook-Id", b.ID)
	req.Header.Set("Webhook-Timestamp", strconv.FormatInt(now.Unix(), 10))
	req.Header.Set("Webhook-Signature", sign(l.Secret.ActiveKeys(now), b.ID, now, body))
	return l.post(ctx, req)
}
