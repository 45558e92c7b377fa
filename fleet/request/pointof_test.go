package request_test

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
)

func TestPointOf(t *testing.T) {
	for _, p := range []fleet.Point{
		{{"get", "q"}},
		{{"post"}, {"json_doc"}, {"hash", "user"}, {"array", "0"}},
		{{"header", "COOKIE"}, {"cookie", "SID"}, {"base64"}},
		{{"path", "1"}},
		{{"path"}},
		{{"uri"}},
		{{"get", "user.name"}},
		{{"post"}, {"json_doc"}, {"hash", "a"}, {"hash", "user.get.name"}},
	} {
		if diff := cmp.Diff(p, request.PointOf(request.PointString(p), p[len(p)-1][len(p[len(p)-1])-1])); diff != "" {
			t.Error(diff)
		}
	}
	for _, s := range []string{"", "get", "get.a.b", "query[q]", "post.json_doc.hash.a.b"} {
		if p := request.PointOf(s, "b"); p != nil {
			t.Errorf("PointOf(%q) = %v, want nil", s, p)
		}
	}
}
