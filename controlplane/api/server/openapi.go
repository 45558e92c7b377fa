package server

import (
	"net/http"
	"path"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/danielgtaylor/huma/v2"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
)

// humaConfig returns the huma configuration: JSON only, with no built-in pages and no $schema links in bodies.
func humaConfig() huma.Config {
	c := huma.DefaultConfig("Edgefleet", "1")
	c.Info.Description = "Control plane API of the Edgefleet managed security edge. Every change is audited. Errors are RFC " +
		"9457 problem details with a stable kind."
	c.Components.Schemas = huma.NewMapRegistry("#/components/schemas/", schemaName)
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
	codes := []int{
		http.StatusUnauthorized, http.StatusForbidden, http.StatusNotFound, http.StatusUnprocessableEntity,
		http.StatusTooManyRequests, http.StatusInternalServerError,
	}
	if op.Method != http.MethodGet {
		codes = append(codes, http.StatusConflict)
	}
	if op.Conditional {
		codes = append(codes, http.StatusPreconditionFailed, http.StatusPreconditionRequired)
	}
	if body {
		codes = append(codes, http.StatusBadRequest, http.StatusRequestTimeout, http.StatusRequestEntityTooLarge,
			http.StatusUnsupportedMediaType)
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

// schemaName names the schema of a Go type. Page[Host] becomes HostPage. A type from a package other than fleet and
// apiv1 is qualified, because names such as Result are ambiguous: sample.Result becomes SampleResult.
func schemaName(t reflect.Type, hint string) string {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if t.Kind() != reflect.Struct || t.Name() == "" || t.PkgPath() == reflect.TypeFor[huma.Schema]().PkgPath() {
		return huma.DefaultSchemaNamer(t, hint)
	}
	if generic, argument, ok := strings.Cut(t.Name(), "["); ok {
		pkg, name, _ := strings.Cut(path.Base(strings.TrimSuffix(argument, "]")), ".")
		return qualify(pkg, name) + generic
	}
	return qualify(path.Base(t.PkgPath()), t.Name())
}

func qualify(pkg, name string) string {
	if pkg == "fleet" || pkg == "apiv1" || pkg == "api" || strings.Contains(strings.ToLower(name), pkg) {
		return name
	}
	if pkg == "iplist" {
		return "IPList" + name
	}
	return strings.ToUpper(pkg[:1]) + pkg[1:] + name
}

// Spec returns the OpenAPI description of the registered operations.
func (s *Server) Spec() *huma.OpenAPI { return s.huma.OpenAPI() }

// humaOperation converts op, whose handler has the given input type, to huma's form.
func (s *Server) humaOperation(op Operation, input reflect.Type) huma.Operation {
	_, body := input.FieldByName("Body")
	body = body || op.UploadLimit > 0
	o := huma.Operation{
		OperationID: op.ID, Method: op.Method, Path: op.Path, Summary: op.Summary, DefaultStatus: op.Status,
		Description: op.Description, Tags: []string{op.Tag.Name},
		MaxBodyBytes: maxBody + 1, BodyReadTimeout: -1, // already buffered by readBody
		Extensions: map[string]any{
			"x-duty": string(op.Duty), "x-permission": string(op.Permission), "x-scope": op.Scope.String(),
		},
		Responses:   s.errorResponses(op, body),
		Middlewares: huma.Middlewares{s.guard(op)},
	}
	if op.Approval != nil {
		o.Extensions["x-two-person-approval"] = true
		o.Responses["202"] = &huma.Response{Description: "The request is pending two-person approval.", Content: map[string]*huma.MediaType{
			"application/json": {
				Schema: s.huma.OpenAPI().Components.Schemas.Schema(reflect.TypeFor[fleet.Approval](), true, "Approval"),
			},
		}}
	}
	if op.Audit != 0 {
		o.Extensions["x-audit"] = op.Audit.String()
	}
	switch op.Scope {
	case Operators, TenantOwn, AnyToken:
		o.Security = []map[string][]string{{"token": {}}}
	case NodesOnly, MembersOnly:
		o.Security = []map[string][]string{{"mtls": {}}}
	case Public:
		o.Security = []map[string][]string{{}}
	case DenyAll:
	}
	if op.Method == http.MethodPost && op.Status == 0 {
		o.DefaultStatus = http.StatusCreated
	}
	return o
}

// describe completes the OpenAPI description of a registered operation with what huma cannot derive from its types.
func (s *Server) describe(op Operation, output reflect.Type) {
	s.describeTag(op.Tag)
	s.describeContent(op)
	s.describePrecondition(op, output)
	s.describeIdempotency(op)
	s.describeBlocking(op)
	s.describeReason(op)
	// huma registers these schemas for its own errors, which transformError replaces.
	delete(s.Spec().Components.Schemas.Map(), "ErrorModel")
	delete(s.Spec().Components.Schemas.Map(), "ErrorDetail")
}

// specOf returns the OpenAPI description of a registered operation.
func (s *Server) specOf(op Operation) *huma.Operation {
	item := s.Spec().Paths[op.Path]
	switch op.Method {
	case http.MethodGet:
		return item.Get
	case http.MethodPut:
		return item.Put
	case http.MethodPost:
		return item.Post
	case http.MethodPatch:
		return item.Patch
	}
	return item.Delete
}

// describeTag adds tag to the document's sorted list of tags.
func (s *Server) describeTag(tag Tag) {
	doc := s.Spec()
	i, found := slices.BinarySearchFunc(doc.Tags, tag.Name, func(t *huma.Tag, name string) int {
		return strings.Compare(strings.ToLower(t.Name), strings.ToLower(name))
	})
	if !found {
		doc.Tags = slices.Insert(doc.Tags, i, &huma.Tag{Name: tag.Name, Description: tag.Description})
	}
}

// describeReason adds the reason header to an audited operation.
func (s *Server) describeReason(op Operation) {
	if op.Audit == 0 {
		return
	}
	spec, length := s.specOf(op), maxReason
	spec.Parameters = append(spec.Parameters, &huma.Param{
		Name: HeaderReason, In: "header", Schema: &huma.Schema{Type: huma.TypeString, MaxLength: &length},
		Description: "Reason for the change, recorded in the audit log. Some destructive operations require it.",
	})
}

// describeContent documents the bodies that a handler reads or writes itself.
func (s *Server) describeContent(op Operation) {
	spec := s.specOf(op)
	schema := &huma.Schema{Type: huma.TypeString, Format: "binary"}
	if op.UploadType != "" {
		spec.RequestBody = &huma.RequestBody{
			Required: true, Content: map[string]*huma.MediaType{op.UploadType: {Schema: schema}},
		}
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
