package proxy_test

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// A host's maximum body size replaces the node's default in both directions, with and without Content-Length.
func TestMaxBodySize_PerHost(t *testing.T) {
	origin := originServer(t, func(_ http.ResponseWriter, r *http.Request) { _, _ = io.Copy(io.Discard, r.Body) })
	for _, mode := range []fleet.Mode{fleet.ModeOff, fleet.ModeMonitoring, fleet.ModeBlock} {
		for _, limit := range []int{10, 200 << 10} {
			t.Run(fmt.Sprintf("%s/%d", mode, limit), func(t *testing.T) {
				e := newEdge(t, func(o *proxy.Options, h *state.Host) {
					o.Limits.BodyBytes, h.Mode, h.Forwarding.MaxBodyBytes = 1000, mode, int64(limit)
				}, origin)
				bothProtocols(t, e, func(t *testing.T, c *http.Client) {
					for size, want := range map[int]int{limit: http.StatusOK, limit + 1: http.StatusRequestEntityTooLarge} {
						text := strings.Repeat("x", size)
						for name, body := range map[string]io.Reader{"declared": strings.NewReader(text), "chunked": io.MultiReader(strings.NewReader(text))} {
							if got := do(t, c, http.MethodPut, "https://"+hostName+"/", body).StatusCode; got != want {
								t.Errorf("%d bytes, %s: status = %d, want %d", size, name, got, want)
							}
						}
					}
				})
			})
		}
	}
}

// The default is 1 GiB. A host can raise it for an S3 PUT of up to 5 GB.
func TestMaxBodySize_Default(t *testing.T) {
	origin := originServer(t, func(_ http.ResponseWriter, r *http.Request) { _, _ = io.Copy(io.Discard, r.Body) })
	for _, tc := range []struct {
		limit, length int64
		want          int
	}{
		{0, 1 << 30, http.StatusContinue},
		{0, 1<<30 + 1, http.StatusRequestEntityTooLarge},
		{5 << 30, 2 << 30, http.StatusContinue},
	} {
		e := newEdge(t, func(_ *proxy.Options, h *state.Host) { h.Forwarding.MaxBodyBytes = tc.limit }, origin)
		conn := e.dial()
		_, _ = fmt.Fprintf(conn, "PUT / HTTP/1.1\r\nHost: %s\r\nExpect: 100-continue\r\nContent-Length: %d\r\n\r\n", hostName, tc.length)
		res, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil {
			t.Fatal(err)
		}
		_ = conn.Close()
		_ = res.Body.Close()
		if res.StatusCode != tc.want {
			t.Errorf("limit %d, length %d: status = %d, want %d", tc.limit, tc.length, res.StatusCode, tc.want)
		}
	}
}
