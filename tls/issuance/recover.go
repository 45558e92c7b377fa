package issuance

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"

	"github.com/mholt/acmez/v3/acme"
)

const (
	// maxOrderPages and maxOrderLookups limit the search for a lost order. The newest orders are checked first.
	maxOrderPages   = 512
	maxOrderLookups = 32
	// maxOrderPageBytes is the maximum size of a page of the account's order list.
	maxOrderPageBytes = 1 << 20
)

// findLostOrder searches the account's order list (RFC 8555 section 7.1.2.1) for an order whose URL was never stored,
// for example because the caller crashed. Only pending and ready orders qualify, because the URL is stored before
// finalization. A CA without an order list instead returns the open order when the same name is ordered again.
func (f *flow) findLostOrder(ctx context.Context) (acme.Order, bool, error) {
	var urls []string
	next := f.acct.Orders
	for page := 0; next != "" && page < maxOrderPages; page++ {
		a, err := f.getRaw(ctx, next)
		if err != nil {
			return acme.Order{}, false, fmt.Errorf("list orders: %w", err)
		}
		var list struct {
			Orders []string `json:"orders"`
		}
		if err := json.Unmarshal(a.body, &list); err != nil {
			return acme.Order{}, false, fmt.Errorf("list orders: %w", err)
		}
		urls, next = append(urls, list.Orders...), a.next
	}
	slices.Reverse(urls) // a CA that sorts the list puts the newest order last
	for _, url := range urls[:min(len(urls), maxOrderLookups)] {
		o, err := f.issuer.client.GetOrder(ctx, f.acct, acme.Order{Location: url})
		if err != nil {
			if isOrderGone(err) {
				continue
			}
			return o, false, fmt.Errorf("search for lost order: %w", err)
		}
		open := o.Status == acme.StatusPending || o.Status == acme.StatusReady
		if open && len(o.Identifiers) == 1 && o.Identifiers[0].Value == f.csr.DNSNames[0] {
			return o, true, nil
		}
	}
	return acme.Order{}, false, nil
}

// rawResponse is a CA response for which the ACME client has no type.
type rawResponse struct {
	body []byte
	next string
}

// getRaw sends an authenticated request to url and returns the raw response. The ACME client has no method for that, so
// getRaw fetches url as an order and takes the response from captureTransport.
func (f *flow) getRaw(ctx context.Context, url string) (rawResponse, error) {
	f.mu.Lock()
	f.capturing = true
	f.mu.Unlock()
	_, err := f.issuer.client.GetOrder(ctx, f.acct, acme.Order{Location: url})
	f.mu.Lock()
	defer f.mu.Unlock()
	f.capturing = false
	return f.captured, err
}

// captureTransport captures the response headers and bodies that the ACME client does not expose.
type captureTransport struct{ base http.RoundTripper }

var nextLink = regexp.MustCompile(`<([^>]+)>;\s*rel="next"`)

// RoundTrip implements http.RoundTripper.
func (l captureTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	resp, err := l.base.RoundTrip(req)
	f, ok := req.Context().Value(flowKey{}).(*flow)
	if err != nil || !ok {
		return resp, err
	}
	f.recordRetryAfter(resp.StatusCode, resp.Header)
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.capturing || req.Method != http.MethodPost || resp.StatusCode != http.StatusOK {
		return resp, nil
	}
	b, err := io.ReadAll(io.LimitReader(resp.Body, maxOrderPageBytes))
	_ = resp.Body.Close() // the body has been read
	if err != nil {
		return nil, err
	}
	resp.Body = io.NopCloser(bytes.NewReader(b))
	f.captured = rawResponse{body: b}
	for _, link := range resp.Header.Values("Link") {
		if m := nextLink.FindStringSubmatch(link); m != nil {
			f.captured.next = m[1]
		}
	}
	return resp, nil
}
