package harness

import (
	"bufio"
	"context"
	"io"
	"net/http"
	"strconv"
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
)

// Scrape fetches a process's metrics and calls each for every sample. admin is the base URL of its admin listener.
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
