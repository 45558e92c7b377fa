package server

import (
	"net/http"
	"reflect"
	"strconv"

	"github.com/danielgtaylor/huma/v2"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
)

// humaConfig returns the huma configuration: JSON only, with no built-in pages and no $schema links in bodies.
func humaConfig() huma.Config {
	c := huma.DefaultConfig("Edgefleet", "1")
	c.Info.Description = "Control plane API of the Edgefleet managed security edge. Every change is audited. Errors are RFC " +
		"9457 problem details with a stable kind."
	c.CreateHooks = nil
	c.DocsPath, c.SchemasPath, c.OpenAPIPath = "", "", ""
	format := huma.Format{Marshal: huma.DefaultJSONFormat.Marshal, Unmarshal: unmarshal}
	c.Formats = map[string]huma.Format{"application/json": format, "json": format} // "json" also matches +json suffixes
	c.Components.SecuritySchemes = map[string]*huma.SecurityScheme{
		"token": {Type: "http", Scheme: "bearer", Description: "API token (eft1.…)."},
		"mtls":  {Type: "mutualTLS", Description: "Client certificate of a node or member."},
	}
	c.RejectUnknownQueryParameters = true
	c.Transformers = []huma.Transformer{transformError}
	return c
}

// errorResponses returns the OpenAPI error responses of an operation.
func (s *Server) errorResponses(op Operation, body bool) map[string]*huma.Response {
	codes := []int{http.StatusUnauthorized, http.StatusForbidden, http.StatusNotFound, http.StatusUnprocessableEntity, http.StatusTooManyRequests, http.StatusInternalServerError}
	if op.Method != http.MethodGet {
		codes = append(codes, http.StatusConflict)
	}
	if op.Conditional {
		codes = append(codes, http.StatusPreconditionFailed, http.StatusPreconditionRequired)
	}
	if body {
		codes = append(codes, http.StatusBadRequest, http.StatusRequestTimeout, http.StatusRequestEntityTooLarge, http.StatusUnsupportedMediaType)
	}
	codes = append(codes, http.StatusServiceUnavailable)
	schema := s.huma.OpenAPI().Components.Schemas.Schema(reflect.TypeFor[apiv1.Problem](), true, "Problem")
	out := map[string]*huma.Response{}
	for _, code := range codes {
		out[strconv.Itoa(code)] = &huma.Response{
			Description: http.StatusText(code), Content: map[string]*huma.MediaType{typeProblem: {Schema: schema}},
		}
	}
	return out
}

// Spec returns the OpenAPI description of the registered operations.
func (s *Server) Spec() *huma.OpenAPI { return s.huma.OpenAPI() }

// describeContent documents the bodies that a handler reads or writes itself.
func (s *Server) describeContent(op Operation) {
	spec := operationOf(s.huma.OpenAPI().Paths[op.Path], op.Method)
	schema := &huma.Schema{Type: huma.TypeString, Format: "binary"}
	if op.UploadType != "" {
		spec.RequestBody = &huma.RequestBody{Required: true, Content: map[string]*huma.MediaType{op.UploadType: {Schema: schema}}}
	}
	if len(op.ResponseTypes) == 0 {
		return
	}
	if op.ResponseSchema != nil {
		schema = s.huma.OpenAPI().Components.Schemas.Schema(op.ResponseSchema, true, "")
	}
	success := spec.Responses[strconv.Itoa(spec.DefaultStatus)]
	success.Content = map[string]*huma.MediaType{}
	for _, mediaType := range op.ResponseTypes {
		success.Content[mediaType] = &huma.MediaType{Schema: schema}
	}
	if op.Ranges {
		spec.Responses["206"] = &huma.Response{
			Description: http.StatusText(http.StatusPartialContent), Content: success.Content, Headers: success.Headers,
		}
		spec.Responses["416"] = &huma.Response{
			Description: http.StatusText(http.StatusRequestedRangeNotSatisfiable), Content: spec.Responses["404"].Content,
		}
	}
}
