package usage_test

import (
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/edgenode/usage"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/mask"
	"github.com/edgefleet/edgefleet/fleet/request"
)

// traffic counts requests from numbered clients.
type traffic struct {
	*usage.Counter
	masks *mask.Set
}

func newTraffic() traffic { return traffic{usage.New(), mask.Default()} }

func (c traffic) send(client int, method, uri, contentType, body string) {
	h := http.Header{"X-License-Key": {"abc"}, "Accept": {"*/*"}}
	if contentType != "" {
		h.Set("Content-Type", contentType)
	}
	c.Count(usage.Request{
		Tenant: "acme", Host: "shop.example.com", Client: netip.AddrFrom4([4]byte{203, 0, byte(client >> 8), byte(client)}),
		Parsed: request.Parse(request.Input{
			Method: method, Host: "shop.example.com", URI: uri, Header: h, Body: []byte(body),
		}, request.Limits{}),
		Masks: func() *mask.Set { return c.masks },
	})
}

// report returns the next report, one line per endpoint.
func (c traffic) report(t *testing.T) (out []string) {
	t.Helper()
	u, ok := c.Next()
	u.Node = "n1"
	if err := u.Validate(); ok && err != nil {
		t.Error(err)
	}
	for _, e := range u.Endpoints {
		line := []string{e.Method, e.Path, fmt.Sprint(e.Requests)}
		for _, p := range e.Parameters {
			line = append(line, fmt.Sprintf("%s:%d/%d/%d", request.PointString(p.Point), p.Numbers, p.Words, p.Texts))
		}
		out = append(out, strings.Join(line, " "))
	}
	return out
}

func TestCounter_ReportsEndpoints(t *testing.T) {
	c := newTraffic()
	for client := range 4 {
		c.send(client, "GET", fmt.Sprintf("/v1/users/%d/orders?page=%d&q=red+tea&sort=name", 1000+client, client), "", "")
		c.send(client, "POST", "/login", "application/json",
			`{"user":"ann","roles":["a","b"],"device":{"name":"x y"},"age":17}`)
	}
	want := []string{
		"POST /login 4 header.X-LICENSE-KEY:0/4/0 post.json_doc.hash.age:4/0/0 post.json_doc.hash.device.hash.name:0/0/4 post.json_doc.hash.roles:0/4/0 post.json_doc.hash.user:0/4/0",
		"GET /v1/users/*/orders 4 get.page:4/0/0 get.q:0/0/4 get.sort:0/4/0 header.X-LICENSE-KEY:0/4/0",
	}
	if diff := cmp.Diff(want, c.report(t)); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
	if again := c.report(t); len(again) > 0 {
		t.Errorf("second report = %v, want empty", again)
	}
	c.send(1, "POST", "/login", "", "")
	if diff := cmp.Diff([]string{"POST /login 1 header.X-LICENSE-KEY:0/1/0"}, c.report(t)); diff != "" {
		t.Errorf("names were not retained: %s", diff)
	}
}

func TestCounter_CountsWritesOverRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTraffic()
		for range 2 {
			for client := range 4 {
				for range fleet.HumanRequestsPerMinute + client {
					c.send(client, "POST", "/login", "", "")
					c.send(client, "GET", "/news", "", "")
				}
			}
			time.Sleep(time.Minute)
		}
		u, _ := c.Next()
		for _, e := range u.Endpoints {
			if want := map[string]uint64{"POST": 2 * (1 + 2 + 3)}[e.Method]; e.RateExceeded != want {
				t.Errorf("%s %s: %d of %d over the rate, want %d", e.Method, e.Path, e.RateExceeded, e.Requests, want)
			}
		}
	})
}

func TestCounter_RequiresMinClients(t *testing.T) {
	c := newTraffic()
	for i := range 50 {
		client := i % 3
		c.send(client, "GET", "/reset/myfirstsecret", "", "") // sent by three clients, so it counts as a name
		c.send(i%2, "GET", "/calendar/privateaddress?privatename=x", "", "")
		c.send(client, "GET", fmt.Sprintf("/shared?own%s=1&both=2", strings.Repeat("x", client+1)), "", "")
	}
	for _, line := range c.report(t) {
		if strings.Contains(line, "private") || strings.Contains(line, "ownx") {
			t.Errorf("reported private name: %s", line)
		}
	}
}

func TestCounter_HidesValues(t *testing.T) {
	c := newTraffic()
	var err error
	if c.masks, err = mask.Compile([]fleet.BundleRule{
		{ID: "m", Spec: fleet.RuleSpec{Kind: fleet.RuleSensitiveData, Point: fleet.Point{{"path", "1"}}}},
	}, nil); err != nil {
		t.Fatal(err)
	}
	for client := range 3 {
		for _, path := range []string{
			"/a/4711", "/a/550e8400-e29b-41d4-a716-446655440000", "/a/bob@example.com", "/a/hidden/x", "/a/2026-12-01",
			"/a/%73ecret", "/a/" + strings.Repeat("z", 50),
		} {
			c.send(client, "GET", path+"?bob@example.com=1&x99999=1&fine=1", "", "")
		}
	}
	want := []string{
		"GET /a/* 18 get.fine:18/0/0 header.X-LICENSE-KEY:0/18/0", "GET /a/*/x 3 get.fine:3/0/0 header.X-LICENSE-KEY:0/3/0",
	}
	if diff := cmp.Diff(want, c.report(t)); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestCounter_FoldsPages(t *testing.T) {
	c := newTraffic()
	for i := range 100 {
		for client := range 3 {
			c.send(client, "GET", "/blog/article-"+strings.Repeat("a", i%10)+strings.Repeat("b", i/10), "", "")
			c.send(client, "POST", "/blog/search", "", "")
		}
	}
	want := []string{"GET /blog/* 300 header.X-LICENSE-KEY:0/300/0", "POST /blog/search 300 header.X-LICENSE-KEY:0/300/0"}
	if diff := cmp.Diff(want, c.report(t)); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestCounter_BoundedSize(t *testing.T) {
	c := newTraffic()
	word := func(n int) string {
		return strings.Map(func(r rune) rune { return r - '0' + 'a' }, fmt.Sprintf("%06d", n))
	}
	for i := range 3_000 {
		for client := range 3 {
			c.send(client, "GET", "/"+word(i)+"/"+word(i*7)+"/"+word(i*13)+"?"+word(i)+"=1", "", "")
		}
	}
	total := 0
	for _, line := range c.report(t) {
		total += len(line)
	}
	if total == 0 || total > 100_000 {
		t.Errorf("report has %d bytes", total)
	}
}

func BenchmarkCount(b *testing.B) {
	c := newTraffic()
	r := request.Parse(request.Input{
		Method: "GET", Host: "shop.example.com", URI: "/v1/users/17/orders?page=3&q=red+tea&sort=name",
		Header: http.Header{"Accept": {"*/*"}, "User-Agent": {"Mozilla/5.0"}},
	}, request.Limits{})
	b.ReportAllocs()
	for b.Loop() {
		c.Count(usage.Request{
			Tenant: "acme", Host: "shop.example.com", Client: netip.AddrFrom4([4]byte{203, 0, 113, 1}), Parsed: r,
			Masks: func() *mask.Set { return c.masks },
		})
	}
}
