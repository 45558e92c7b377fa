package cli_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// watchRoutes serves a node that changes once and is then deleted.
const watchRoutes = `
> GET /v1/nodes/n1?index=0&wait=15s
< 200
^ Edgefleet-Index: 5
^ Edgefleet-Incarnation: 1
{"id":"n1","spec":{"region":"eu"}}
> GET /v1/nodes/n1?index=5&wait=15s
< 200
^ Edgefleet-Index: 7
^ Edgefleet-Incarnation: 1
{"id":"n1","spec":{"region":"us"}}
> GET /v1/nodes/n1?index=7&wait=15s
< 404
{"status":404,"kind":"not_found","detail":"node n1 does not exist"}
`

func TestWatch_PrintsChangesUntilDeleted(t *testing.T) {
	for name, tt := range map[string]struct{ output, want string }{
		"table": {"table", "---\n"},
		"json":  {"json", `{"id":"n1","spec":{"region":"eu"}}` + "\n" + `{"id":"n1","spec":{"region":"us"}}` + "\n"},
	} {
		t.Run(name, func(t *testing.T) {
			api := startAPI(t, watchRoutes)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			var out lines
			code, errs := run(ctx, t, api, &out, "node", "show", "n1", "--watch", "-o", tt.output)
			if code != fleet.ExitNotFound || strings.Count(out.String(), tt.want) != 1 ||
				!strings.Contains(out.String(), "eu") || !strings.Contains(out.String(), "us") {
				t.Errorf("got exit code %d, output:\n%s%s", code, out.String(), errs)
			}
			if tt.output == "json" && out.String() != tt.want {
				t.Errorf("got %q", out.String())
			}
		})
	}
}
