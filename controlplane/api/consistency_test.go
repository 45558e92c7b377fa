package api_test

import (
	"net/http"
	"strconv"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
)

func TestStaleRead_Freshness(t *testing.T) {
	f := open(t, 2)
	f.op().call("POST", "/v1/tenants", apiv1.TenantCreate{ID: "acme"}).want(201)
	ms := func(n int64) *int64 { return &n }
	for name, tt := range map[string]struct {
		member        int
		lastContactMS *int64
		query         string
		status        int
		age           string
		field         string
	}{
		"leader has age zero":                 {0, nil, "?consistency=stale&max_age=1ms", 200, "0", ""},
		"follower reports age":                {1, ms(40), "?consistency=stale", 200, "40", ""},
		"partitioned without max_age":         {1, ms(60_000), "?consistency=stale", 200, "60000", ""},
		"at max_age":                          {1, ms(60_000), "?consistency=stale&max_age=1m", 200, "60000", ""},
		"over max_age":                        {1, ms(60_001), "?consistency=stale&max_age=1m", 503, "", "query.max_age"},
		"no contact omits age":                {1, nil, "?consistency=stale", 200, "", ""},
		"no contact with max_age":             {1, nil, "?consistency=stale&max_age=24h", 503, "", "query.max_age"},
		"max_age without unit":                {1, ms(1), "?consistency=stale&max_age=10", 422, "", "query.max_age"},
		"zero max_age":                        {1, ms(1), "?consistency=stale&max_age=0s", 422, "", "query.max_age"},
		"linearizable with max_age":           {0, nil, "?max_age=10s", 422, "", "query.max_age"},
		"forwarded linearizable with max_age": {1, ms(1), "?max_age=10s", 422, "", "query.max_age"},
		"linearizable omits age":              {1, ms(60_000), "", 200, "", ""},
	} {
		t.Run(name, func(t *testing.T) {
			f.cutOff(tt.member, tt.lastContactMS)
			got := f.at(tt.member, f.operator).call(http.MethodGet, "/v1/tenants/acme"+tt.query, nil).want(tt.status)
			if got.header.Get("Edgefleet-Age") != tt.age || got.Field != tt.field {
				t.Errorf("age %q, field %q: %s", got.header.Get("Edgefleet-Age"), got.Field, got.body)
			}
			if index, err := strconv.Atoi(got.header.Get("Edgefleet-Index")); tt.status == 200 && (err != nil || index < 3) {
				t.Errorf("index %q", got.header.Get("Edgefleet-Index"))
			}
			if incarnation := got.header.Get("Edgefleet-Incarnation"); tt.status == 200 && incarnation != "1" {
				t.Errorf("incarnation %q", incarnation)
			}
			if tt.status == 503 && got.header.Get("Retry-After") == "" {
				t.Error("503 without Retry-After")
			}
		})
	}
}

func TestStaleRead_LaggingIndex(t *testing.T) {
	f := open(t, 2)
	index := func() string {
		return f.at(1, f.operator).call(http.MethodGet, "/v1/tenants?consistency=stale", nil).want(200).header.Get(
			"Edgefleet-Index")
	}
	before := index()
	f.lag(1, true)
	f.op().call("POST", "/v1/tenants", apiv1.TenantCreate{ID: "acme"}).want(201)
	if now := index(); now != before {
		t.Errorf("want index %s while lagging, got %s", before, now)
	}
	f.lag(1, false)
	if now := index(); now == before {
		t.Errorf("index is still %s after catching up", before)
	}
}
