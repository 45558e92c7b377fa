package client_test

import (
	"context"
	"encoding/json"
	"io"
	"maps"
	"net/http"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

// The parts of the OpenAPI document that the methods are compared with.
type (
	document struct {
		Paths      map[string]map[string]operation
		Components struct{ Schemas map[string]schema }
	}
	operation struct {
		OperationID string
		Security    []map[string]any
		Parameters  []struct {
			Name, In string
			Required bool
		}
		RequestBody content
		Responses   map[string]content
	}
	content struct {
		Content map[string]struct{ Schema schema }
	}
	schema struct {
		Ref        string `json:"$ref"`
		Items      *schema
		Properties map[string]schema
	}
)

// resolve follows the reference of s, if it has one.
func (d *document) resolve(s schema) schema {
	if name, ok := strings.CutPrefix(s.Ref, "#/components/schemas/"); ok {
		return d.Components.Schemas[name]
	}
	return s
}

// TestMethods_MatchOpenAPI calls every method of Client and compares its request and its types with the API's
// specification. Every operation that accepts an API token must have a method.
func TestMethods_MatchOpenAPI(t *testing.T) {
	b, err := os.ReadFile("../../docs/openapi.json")
	if err != nil {
		t.Fatal(err)
	}
	var doc document
	if err := json.Unmarshal(b, &doc); err != nil {
		t.Fatal(err)
	}
	mux, operations := http.NewServeMux(), map[string]operation{}
	for path, methods := range doc.Paths {
		for method, op := range methods {
			pattern := strings.ToUpper(method) + " " + path
			mux.Handle(pattern, http.NotFoundHandler())
			operations[pattern] = op
		}
	}

	requests := make(chan *http.Request, 1)
	s := serve(t, func(w http.ResponseWriter, r *http.Request) {
		requests <- r.Clone(r.Context())
		// This error is not retried, so it also ends watches and streams.
		http.Error(w, `{"status":403,"kind":"denied"}`, http.StatusForbidden)
	})
	c := reflect.ValueOf(open(t, s.ca(), s.addr()))
	called := map[string]bool{}
	for i := range c.NumMethod() {
		name, method := c.Type().Method(i).Name, c.Method(i)
		if slices.Contains([]string{"Close", "Internal", "Do", "Raw"}, name) {
			continue
		}
		t.Run(name, func(t *testing.T) {
			for _, tenant := range []fleet.TenantID{"acme", client.OperatorScope} {
				method.Call(arguments(t.Context(), method.Type(), tenant))
				if len(requests) == 0 {
					t.Fatal("no request was sent")
				}
				r := <-requests
				if strings.Contains(r.URL.Path+"/", "/tenants//") {
					continue // the operation requires a tenant
				}
				_, pattern := mux.Handler(r)
				op, ok := operations[pattern]
				if !ok {
					t.Fatalf("%s %s is not an operation of the API", r.Method, r.URL.Path)
				}
				called[pattern] = true
				checkParameters(t, op, r)
				checkTypes(t, &doc, op, method.Type())
			}
		})
	}
	for pattern, op := range operations {
		public := slices.ContainsFunc(op.Security, func(s map[string]any) bool { return s["token"] != nil })
		if public && !called[pattern] {
			t.Errorf("no method calls %s (%s)", op.OperationID, pattern)
		}
	}
}

// arguments returns arguments for a method, with every query option set.
func arguments(ctx context.Context, method reflect.Type, tenant fleet.TenantID) []reflect.Value {
	known := []any{
		ctx, tenant, client.IfMatchAny(), io.Discard, strings.NewReader(""),
		client.SnapshotRestore{Snapshot: strings.NewReader("")},
	}
	var args []reflect.Value
	for i := range method.NumIn() {
		if method.IsVariadic() && i == method.NumIn()-1 {
			break
		}
		v := reflect.New(method.In(i)).Elem()
		if k := slices.IndexFunc(known, func(k any) bool { return reflect.TypeOf(k).AssignableTo(v.Type()) }); k >= 0 {
			v.Set(reflect.ValueOf(known[k]))
		} else if v.Kind() == reflect.String {
			v.SetString("x")
		} else if v.Kind() == reflect.Struct {
			setQueryFields(v)
		}
		args = append(args, v)
	}
	return args
}

func setQueryFields(options reflect.Value) {
	for _, f := range reflect.VisibleFields(options.Type()) {
		if f.Tag.Get("query") == "" {
			continue
		}
		for _, value := range []any{"x", true, time.Now(), []string{"x"}, 1} {
			if v := reflect.ValueOf(value); v.CanConvert(f.Type) {
				options.FieldByIndex(f.Index).Set(v.Convert(f.Type))
				break
			}
		}
	}
}

// checkParameters checks that r has all query parameters of op and no others, and its required headers.
func checkParameters(t *testing.T, op operation, r *http.Request) {
	t.Helper()
	// These depend on the client's options or on the previous response.
	optional := []string{"consistency", "max_age", "index", "wait", "cursor", "overlap"}
	query := r.URL.Query()
	for _, p := range op.Parameters {
		switch {
		case p.In == "query" && !query.Has(p.Name) && !slices.Contains(optional, p.Name):
			t.Errorf("the parameter %s of %s cannot be set", p.Name, op.OperationID)
		case p.In == "header" && (p.Required || p.Name == "If-Match") && r.Header.Get(p.Name) == "":
			t.Errorf("%s requires the header %s", op.OperationID, p.Name)
		}
		if p.In == "query" {
			query.Del(p.Name)
		}
	}
	for name := range query {
		t.Errorf("%s has no parameter %s", op.OperationID, name)
	}
}

// checkTypes checks that the method takes and returns structs with the fields of op's JSON bodies.
func checkTypes(t *testing.T, doc *document, op operation, method reflect.Type) {
	t.Helper()
	if body, ok := op.RequestBody.Content["application/json"]; ok {
		want, found := propertyNames(doc.resolve(body.Schema)), false
		for in := range method.Ins() {
			found = found || slices.Equal(jsonFields(in), want)
		}
		if !found {
			t.Errorf("no argument has the fields of the request body of %s: %v", op.OperationID, want)
		}
	}
	for _, status := range []string{"200", "201"} {
		body, ok := op.Responses[status].Content["application/json"]
		if !ok || body.Schema.Ref == "" || method.NumOut() == 1 {
			continue
		}
		result, s := method.Out(0), doc.resolve(body.Schema)
		if items := s.Properties["items"].Items; result.Kind() == reflect.Slice && items != nil {
			result, s = result.Elem(), doc.resolve(*items)
		}
		if got, want := jsonFields(result), propertyNames(s); !slices.Equal(got, want) {
			t.Errorf("the result has the fields %v, but %s returns %v", got, op.OperationID, want)
		}
	}
}

func propertyNames(s schema) []string { return slices.Sorted(maps.Keys(s.Properties)) }

// jsonFields returns the sorted JSON names of a struct's fields, including those of embedded structs.
func jsonFields(t reflect.Type) []string {
	if t.Kind() != reflect.Struct {
		return nil
	}
	var names []string
	for f := range t.Fields() {
		switch name, _, _ := strings.Cut(f.Tag.Get("json"), ","); {
		case name == "" && f.Anonymous:
			names = append(names, jsonFields(f.Type)...)
		case name != "" && name != "-":
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
