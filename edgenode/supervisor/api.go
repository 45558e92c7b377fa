package supervisor

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

const (
	apiTimeout = 20 * time.Second
	// maxResponseBytes is the maximum size of an API response.
	maxResponseBytes = 1 << 20
)

// apiClient sends requests to control plane members.
type apiClient struct{ client *http.Client }

func newAPIClient(config *tls.Config) apiClient {
	return apiClient{&http.Client{
		Timeout: apiTimeout,
		Transport: &http.Transport{
			DialContext: (&net.Dialer{Timeout: 5 * time.Second}).DialContext, TLSClientConfig: config, TLSHandshakeTimeout: 10 * time.Second,
		},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
}

func (a apiClient) close() { a.client.CloseIdleConnections() }

// permanentError is a rejection that retrying cannot fix.
type permanentError struct{ err error }

func (r permanentError) Error() string { return r.err.Error() }
func (r permanentError) Unwrap() error { return r.err }

// postAny tries each member until a request succeeds or fails permanently. A server that fails the CA pin causes a
// permanent error only if no other member responds.
func (a apiClient) postAny(ctx context.Context, addresses []string, path string, in, out any) error {
	var errs error
	denied := false
	for _, address := range addresses {
		err := a.post(ctx, address, path, in, out)
		if err == nil {
			return nil
		}
		if _, ok := errors.AsType[permanentError](err); ok {
			return err
		}
		denied = denied || errors.Is(err, fleet.ErrDenied)
		errs = errors.Join(errs, fmt.Errorf("%s: %w", address, err))
	}
	if denied {
		return permanentError{errs}
	}
	return errs
}

func (a apiClient) post(ctx context.Context, address, path string, in, out any) error {
	body, err := json.Marshal(in)
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+address+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/json")
	res, err := a.client.Do(req)
	if err != nil {
		return err
	}
	defer func() { _ = res.Body.Close() }()
	b, err := io.ReadAll(io.LimitReader(res.Body, maxResponseBytes))
	if err != nil {
		return err
	}
	if res.StatusCode/100 == 2 {
		return json.Unmarshal(b, out)
	}
	return responseError(res, b)
}

// responseError converts an RFC 9457 problem response to an error. Statuses that require operator action become a
// permanentError.
func responseError(res *http.Response, body []byte) error {
	var problem struct {
		Detail string `json:"detail"`
		Kind   string `json:"kind"`
		Field  string `json:"field"`
	}
	if json.Unmarshal(body, &problem) != nil || problem.Detail == "" {
		problem.Detail = "unexpected status " + res.Status
	}
	err := &fleet.Error{Kind: problem.Kind, Field: problem.Field, Message: problem.Detail}
	permanent := []int{http.StatusUnauthorized, http.StatusForbidden, http.StatusConflict, http.StatusUnprocessableEntity}
	if slices.Contains(permanent, res.StatusCode) {
		return permanentError{err}
	}
	// Any other status is a transient failure of the member, regardless of the problem's kind.
	return fmt.Errorf("%w: %s", fleet.ErrUnavailable, problem.Detail)
}
