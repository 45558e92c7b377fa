package rules

import (
	"encoding/json"
	"html"
	"net/http"
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
)

// PageValues holds the values of the variables in a block page.
type PageValues struct{ RequestID, Host, ClientAddress string }

// RenderPage returns the body of p for one request. Values are escaped for the page's content type.
func RenderPage(p fleet.BlockPage, v PageValues) string {
	escape := html.EscapeString
	if p.ContentType == "application/json" {
		escape = escapeJSON
	}
	return strings.NewReplacer(
		"{{request_id}}", escape(v.RequestID), "{{host}}", escape(v.Host), "{{client_address}}", escape(v.ClientAddress),
	).Replace(p.Body)
}

func escapeJSON(s string) string {
	b, err := json.Marshal(s)
	if err != nil {
		return "" // unreachable: a string always encodes
	}
	return string(b[1 : len(b)-1])
}

// checkPage verifies that a JSON page renders to valid JSON.
func checkPage(p fleet.BlockPage) error {
	if p.ContentType != "application/json" {
		return nil
	}
	if body := RenderPage(p, PageValues{"0", "0", "0"}); !json.Valid([]byte(body)) {
		return fleet.Invalid("page.body", "the page is not valid JSON: put variables such as {{request_id}} inside strings")
	}
	return nil
}

func canonicalHeader(name string) string { return http.CanonicalHeaderKey(name) }
