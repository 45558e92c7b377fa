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
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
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
			DialContext: (&net.Dialer{Timeout: 5 * time.Second}).DialContext, TLSClientConfig: config,
			TLSHandshakeTimeout: 10 * time.Second,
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
// permanent error only if the request succeeds on no other member.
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

// stallTimeout aborts a download that makes no progress.
const stallTimeout = 30 * time.Second

// newDownloadClient returns an HTTP client without an overall timeout.
func newDownloadClient(config *tls.Config) *http.Client {
	return &http.Client{Transport: &http.Transport{
		DialContext: (&net.Dialer{Timeout: 5 * time.Second}).DialContext, TLSClientConfig: config,
		TLSHandshakeTimeout: 10 * time.Second, IdleConnTimeout: 30 * time.Second,
	}}
}

// fetchMetadata fetches a signed TUF metadata file from any member.
func (u *updater) fetchMetadata(ctx context.Context, name string) ([]byte, error) {
	var b []byte
	err := u.tryMembers(func(address string) error {
		ctx, cancel := context.WithTimeout(ctx, apiTimeout)
		defer cancel()
		res, err := u.get(ctx, address, "/v1/edge/updates/"+url.PathEscape(name), 0)
		if err != nil {
			return err
		}
		defer func() { _ = res.Body.Close() }()
		b, err = io.ReadAll(io.LimitReader(res.Body, release.MaxMetadata+1))
		return err
	})
	return b, err
}

// fetch downloads the remainder of a binary. If a transfer is interrupted, it resumes at the next member.
func (u *updater) fetch(ctx context.Context, c fleet.Content) error {
	f, err := os.OpenFile(u.disk.PartPath(c), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return fmt.Errorf("fetch binary: %w", err)
	}
	err = u.tryMembers(func(address string) error { return u.fetchFrom(ctx, address, c, f) })
	return errors.Join(err, f.Close())
}

func (u *updater) fetchFrom(ctx context.Context, address string, c fleet.Content, f *os.File) error {
	offset, err := f.Seek(0, io.SeekEnd)
	if err != nil || offset == c.Size {
		return err
	}
	if offset > c.Size {
		if offset, err = 0, f.Truncate(0); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stallTimer := time.AfterFunc(stallTimeout, cancel)
	defer stallTimer.Stop()
	res, err := u.get(ctx, address, "/v1/edge/releases/"+string(c.Digest), offset)
	if err != nil {
		return err
	}
	defer func() { _ = res.Body.Close() }()
	if res.StatusCode == http.StatusOK {
		offset = 0 // the member ignored the Range header
	}
	if _, err := f.Seek(offset, io.SeekStart); err != nil {
		return err
	}
	for buf := make([]byte, 256<<10); offset < c.Size; {
		n, err := res.Body.Read(buf[:min(int64(len(buf)), c.Size-offset)])
		stallTimer.Reset(stallTimeout)
		if _, err := f.Write(buf[:n]); err != nil {
			return err
		}
		offset += int64(n)
		if err != nil && offset < c.Size {
			return fmt.Errorf("after %d of %d bytes: %w", offset, c.Size, err)
		}
	}
	return nil
}

// get sends a GET request for the bytes from offset onward, authenticated with the node certificate.
func (u *updater) get(ctx context.Context, address, path string, offset int64) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+address+path, nil)
	if err != nil {
		return nil, err
	}
	if offset > 0 {
		req.Header.Set("Range", "bytes="+strconv.FormatInt(offset, 10)+"-")
	}
	res, err := u.downloads.Do(req)
	if err != nil {
		return nil, err
	}
	part := "bytes " + strconv.FormatInt(offset, 10) + "-"
	switch {
	case res.StatusCode == http.StatusOK, res.StatusCode == http.StatusPartialContent &&
		strings.HasPrefix(res.Header.Get("Content-Range"), part):
		return res, nil
	case res.StatusCode == http.StatusNotFound:
		err = fleet.NewError(fleet.ErrNotFound, "file", "%s not found", path)
	default:
		err = fleet.NewError(fleet.ErrUnavailable, "member", "unexpected status %s for %s", res.Status, path)
	}
	return nil, errors.Join(err, res.Body.Close())
}

// tryMembers calls try for each member until a call succeeds. It returns fleet.ErrNotFound only if every member does.
func (u *updater) tryMembers(try func(address string) error) error {
	var errs, missing error
	for _, address := range u.members() {
		err := try(address)
		if err == nil {
			return nil
		}
		err = fmt.Errorf("%s: %w", address, err)
		if errors.Is(err, fleet.ErrNotFound) {
			missing = err
			continue
		}
		errs = errors.Join(errs, err)
	}
	if errs != nil {
		return errs
	}
	if missing == nil {
		missing = fleet.NewError(fleet.ErrUnavailable, "members", "no member API address is known")
	}
	return missing
}
