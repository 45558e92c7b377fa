package bench

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"runtime/pprof"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
)

// Scrape fetches a process's metrics and passes every sample to each. admin is the base URL of the process's admin
// listener.
func Scrape(ctx context.Context, admin string, each func(name, labels string, v float64)) error {
	url := admin + "/metrics"
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, http.NoBody)
	if err != nil {
		return err
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer func() { _ = res.Body.Close() }()
	lines := bufio.NewScanner(io.LimitReader(res.Body, 16<<20))
	lines.Buffer(nil, 1<<20)
	for lines.Scan() {
		line := lines.Text()
		i := strings.LastIndexByte(line, ' ')
		if strings.HasPrefix(line, "#") || i < 0 {
			continue
		}
		v, err := strconv.ParseFloat(line[i+1:], 64)
		if err != nil {
			return fleet.NewError(fleet.ErrCorrupt, "metrics", "%s: malformed line %.200q", url, line)
		}
		name, labels, _ := strings.Cut(line[:i], "{")
		each(name, labels, v)
	}
	return lines.Err()
}

// TakeProfiles collects CPU profiles of members and nodes for duration d, if Options.Profile is set. name identifies
// the load. Without nodes, it also profiles this process, which hosts the simulated nodes. The returned function waits
// for the profiles.
func (e *Env) TakeProfiles(
	ctx context.Context, name string, d time.Duration, members []*localfleet.Member, nodes []*localfleet.Node,
) (wait func() error) {
	if e.Profile == "" {
		return func() error { return nil }
	}
	g, ctx := errgroup.WithContext(ctx)
	for _, m := range members {
		g.Go(func() error { return e.takeProfile(ctx, m.Admin(), name+"."+string(m.ID), d) })
	}
	for _, n := range nodes {
		g.Go(func() error { return e.takeProfile(ctx, n.Admin(), name+"."+string(n.ID), d) })
	}
	if len(nodes) == 0 {
		g.Go(func() error { return e.profileSelf(ctx, name, d) })
	}
	return g.Wait
}

func (e *Env) profileSelf(ctx context.Context, name string, d time.Duration) error {
	f, err := e.profileFile(name)
	if err != nil {
		return err
	}
	if err := pprof.StartCPUProfile(f); err != nil {
		return errors.Join(err, f.Close())
	}
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	pprof.StopCPUProfile()
	return f.Close()
}

func (e *Env) profileFile(name string) (*os.File, error) {
	if err := os.MkdirAll(e.Profile, 0o700); err != nil {
		return nil, fmt.Errorf("save profile: %w", err)
	}
	f, err := os.Create(filepath.Join(e.Profile, strings.ReplaceAll(name, " ", "-")+".pprof"))
	if err != nil {
		return nil, fmt.Errorf("save profile: %w", err)
	}
	return f, nil
}

func (e *Env) takeProfile(ctx context.Context, admin, name string, d time.Duration) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet,
		fmt.Sprintf("%s/debug/pprof/profile?seconds=%d", admin, max(int(d.Seconds()), 1)), http.NoBody)
	if err != nil {
		return err
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return fmt.Errorf("fetch profile %s: %w", name, err)
	}
	defer func() { _ = res.Body.Close() }()
	f, err := e.profileFile(name)
	if err != nil {
		return err
	}
	if _, err = io.Copy(f, res.Body); err != nil {
		_ = f.Close() // the copy error takes precedence
		return fmt.Errorf("save profile: %w", err)
	}
	return f.Close()
}
