package issuance

import (
	"context"
	"errors"
	"time"

	"github.com/mholt/acmez/v3/acme"
)

// Window is the renewal window that a CA suggests through ACME Renewal Information (ARI, RFC 9773).
type Window struct {
	Start, End time.Time
	// Explanation is the optional URL of a page that explains the window.
	Explanation string
	// NextCheck is when the CA should be polled again, or zero if it did not specify a time.
	NextCheck time.Time
}

// Renewal fetches the suggested renewal window for a certificate. ok is false if the CA does not support ARI. CA and
// network errors are a *Problem.
func (i *Issuer) Renewal(ctx context.Context, chain []byte) (w Window, ok bool, err error) {
	leaf, err := parseLeaf(chain)
	if err != nil {
		return Window{}, false, err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	f := &flow{issuer: i}
	ctx = context.WithValue(ctx, flowKey{}, f)
	if _, err := i.getDirectory(ctx); err != nil {
		return Window{}, false, f.classifyError(ctx, err)
	}
	info, err := i.client.GetRenewalInfo(ctx, leaf)
	switch {
	case errors.Is(err, acme.ErrUnsupported):
		return Window{}, false, nil
	case err != nil:
		return Window{}, false, f.classifyError(ctx, err)
	}
	w = Window{Start: info.SuggestedWindow.Start.UTC(), End: info.SuggestedWindow.End.UTC(), Explanation: sanitize(info.ExplanationURL)}
	if info.RetryAfter != nil {
		w.NextCheck = info.RetryAfter.UTC()
	}
	return w, true, nil
}
