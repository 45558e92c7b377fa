package api

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"sync"

	"github.com/swaggest/swgui"
	"github.com/swaggest/swgui/v5emb"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/fleet"
)

const (
	documentPath = "/v1/openapi.json"
	docsPath     = "/docs"
)

// registerDocs serves the OpenAPI document and the API reference. They need neither a token nor a leader.
func (a *API) registerDocs() {
	route := func(id, path string, h http.HandlerFunc) {
		a.Route(server.Operation{
			ID: id, Method: http.MethodGet, Path: path, Routing: server.RouteLocal,
			Scope: server.Public, Permission: fleet.PermPublic, Duty: fleet.DutyConsole,
		}, h)
	}
	document := sync.OnceValues(OpenAPI)
	route("openapi", documentPath, func(w http.ResponseWriter, r *http.Request) {
		b, err := document()
		if err != nil {
			server.WriteError(r.Context(), w, err)
			return
		}
		w.Header().Set("Content-Type", "application/openapi+json")
		_, _ = w.Write(b) // fails only if the client disconnected
	})
	ui := swaggerUI()
	route("docs", docsPath, ui)
	route("docs-asset", docsPath+"/{file}", ui)
}

// swaggerUI returns a handler for Swagger UI and its assets, which are embedded in the binary.
func swaggerUI() http.HandlerFunc {
	ui := v5emb.NewHandlerWithConfig(swgui.Config{
		Title: "Edgefleet API", SwaggerJSON: documentPath, BasePath: docsPath,
		SettingsUI: map[string]string{ // values are JavaScript
			"layout":                   `"BaseLayout"`,
			"docExpansion":             `"none"`,
			"defaultModelsExpandDepth": "0",
			"validatorUrl":             "null", // the validator badge is an external request
		},
	})
	var page pageRecorder
	ui.ServeHTTP(&page, &http.Request{URL: &url.URL{Path: docsPath}})
	policy := contentSecurityPolicy(page.Bytes())
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Security-Policy", policy)
		w.Header().Set("Referrer-Policy", "no-referrer")
		ui.ServeHTTP(w, r)
	}
}

// pageRecorder is an http.ResponseWriter that keeps only the body.
type pageRecorder struct{ bytes.Buffer }

func (*pageRecorder) Header() http.Header { return http.Header{} }
func (*pageRecorder) WriteHeader(int)     {}

// contentSecurityPolicy returns a policy that allows only this origin and the page's own inline scripts and styles.
func contentSecurityPolicy(page []byte) string {
	sources := func(element string) string {
		list := []string{"'self'"}
		for _, m := range regexp.MustCompile(`(?s)<`+element+`>(.*?)</`+element+`>`).FindAllSubmatch(page, -1) {
			sum := sha256.Sum256(m[1])
			list = append(list, "'sha256-"+base64.StdEncoding.EncodeToString(sum[:])+"'")
		}
		return strings.Join(list, " ")
	}
	return "default-src 'none'; script-src " + sources("script") + "; style-src " + sources("style") +
		"; img-src 'self' data:; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
}
