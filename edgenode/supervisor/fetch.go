package supervisor

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/updates"
)

// stuckAfter ends a download of which nothing comes any more.
const stuckAfter = 30 * time.Second

// newFiles makes a client for what may take long.
func newFiles(config *tls.Config) *http.Client {
	return &http.Client{Transport: &http.Transport{
		DialContext: (&net.Dialer{Timeout: 5 * time.Second}).DialContext, TLSClientConfig: config, TLSHandshakeTimeout: 10 * time.Second, IdleConnTimeout: 30 * time.Second,
	}}
}

// metadata gets a file that people or members signed, from any member.
func (u *upgrades) metadata(ctx context.Context, name string) ([]byte, error) {
	var b []byte
	err := u.anyMember(func(address string) error {
		ctx, cancel := context.WithTimeout(ctx, apiTimeout)
		defer cancel()
		res, err := u.get(ctx, address, "/v1/edge/updates/"+url.PathEscape(name), 0)
		if err != nil {
			return err
		}
		defer func() { _ = res.Body.Close() }()
		b, err = io.ReadAll(io.LimitReader(res.Body, updates.MaxMetadata+1))
		return err
	})
	return b, err
}

// fetch completes the file of a program. A member that breaks off is followed by the next where it stopped.
func (u *upgrades) fetch(ctx context.Context, c fleet.Content) error {
	f, err := os.OpenFile(u.disk.Part(c), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return fmt.Errorf("fetch program: %w", err)
	}
	err = u.anyMember(func(address string) error { return u.fetchFrom(ctx, address, c, f) })
	return errors.Join(err, f.Close())
}

func (u *upgrades) fetchFrom(ctx context.Context, address string, c fleet.Content, f *os.File) error {
	have, err := f.Seek(0, io.SeekEnd)
	if err != nil || have == c.Size {
		return err
	}
	if have > c.Size {
		if have, err = 0, f.Truncate(0); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stuck := time.AfterFunc(stuckAfter, cancel)
	defer stuck.Stop()
	res, err := u.get(ctx, address, "/v1/edge/releases/"+string(c.Digest), have)
	if err != nil {
		return err
	}
	defer func() { _ = res.Body.Close() }()
	if res.StatusCode == http.StatusOK {
		have = 0 // the member ignores ranges
	}
	if _, err := f.Seek(have, io.SeekStart); err != nil {
		return err
	}
	for buf := make([]byte, 256<<10); have < c.Size; {
		n, err := res.Body.Read(buf[:min(int64(len(buf)), c.Size-have)])
		stuck.Reset(stuckAfter)
		if _, err := f.Write(buf[:n]); err != nil {
			return err
		}
		have += int64(n)
		if err != nil && have < c.Size {
			return fmt.Errorf("after %d of %d bytes: %w", have, c.Size, err)
		}
	}
	return nil
}

// get asks a member with the node's certificate, for what comes after the first bytes.
func (u *upgrades) get(ctx context.Context, address, path string, after int64) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+address+path, nil)
	if err != nil {
		return nil, err
	}
	if after > 0 {
		req.Header.Set("Range", "bytes="+strconv.FormatInt(after, 10)+"-")
	}
	res, err := u.files.Do(req)
	if err != nil {
		return nil, err
	}
	part := "bytes " + strconv.FormatInt(after, 10) + "-"
	switch {
	case res.StatusCode == http.StatusOK, res.StatusCode == http.StatusPartialContent && strings.HasPrefix(res.Header.Get("Content-Range"), part):
		return res, nil
	case res.StatusCode == http.StatusNotFound:
		err = fleet.NewError(fleet.ErrNotFound, "file", "there is no %s", path)
	default:
		err = fleet.NewError(fleet.ErrUnavailable, "member", "answered %s for %s", res.Status, path)
	}
	return nil, errors.Join(err, res.Body.Close())
}

// anyMember asks the members in turn until one has the answer. It is ErrNotFound only if each of them says so.
func (u *upgrades) anyMember(ask func(address string) error) error {
	var failed, missing error
	for _, address := range u.members() {
		err := ask(address)
		if err == nil {
			return nil
		}
		err = fmt.Errorf("%s: %w", address, err)
		if errors.Is(err, fleet.ErrNotFound) {
			missing = err
			continue
		}
		failed = errors.Join(failed, err)
	}
	if failed != nil {
		return failed
	}
	if missing == nil {
		missing = fleet.NewError(fleet.ErrUnavailable, "members", "no member's API address is known")
	}
	return missing
}
