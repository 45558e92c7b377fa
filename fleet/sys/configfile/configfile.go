// Package configfile reads YAML configuration files. Decoding is strict, and errors name the file, line and field. The
// caller defines the fields, defaults and validation.
package configfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"reflect"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/goccy/go-yaml"
	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/parser"

	"github.com/edgefleet/edgefleet/fleet"
)

// maxFile is the maximum size of a configuration file in bytes.
const maxFile = 1 << 20

// Load reads the file at path into v and then calls check. check returns the first problem as a *fleet.Error whose
// Field is the YAML path of the setting. Errors have the single-line form "<path>:<line>: <field>: <message>".
func Load(path string, v any, check func() error) error {
	f, err := os.Open(path)
	if err != nil {
		return fleet.Invalid("config", "cannot read the configuration: %v", err)
	}
	defer func() { _ = f.Close() }()
	b, err := io.ReadAll(io.LimitReader(f, maxFile+1))
	if err != nil {
		return fleet.Invalid("config", "cannot read the configuration: %v", err)
	}
	return Parse(path, b, v, check)
}

// Parse is like Load but takes the content of the file.
func Parse(path string, b []byte, v any, check func() error) error {
	if len(b) > maxFile {
		return fleet.NewError(fleet.ErrTooLarge, "config", "%s has more than %d bytes", path, maxFile)
	}
	if err := decode(b, v); err != nil {
		return locateError(path, b, err)
	}
	err := check()
	var e *fleet.Error
	if err == nil || !errors.As(err, &e) {
		return err
	}
	return fleet.NewError(fleet.ErrInvalid, e.Field, "%s:%d: %s: %s", path, lineOf(b, e.Field), oneLine(e.Field),
		oneLine(e.Message))
}

// decode strictly decodes a single YAML document into v. The decoder panics on unusual syntax such as explicit tags, so
// decode converts panics into errors.
func decode(b []byte, v any) (err error) {
	defer func() {
		if recover() != nil {
			err = errors.New("unsupported YAML syntax: use only plain keys, values and lists")
		}
	}()
	if !utf8.Valid(b) || bytes.IndexByte(b, 0) >= 0 {
		return errors.New("the file is not UTF-8 text")
	}
	file, err := parser.ParseBytes(b, 0)
	if err != nil {
		return err
	}
	var body ast.Node
	for _, d := range file.Docs {
		if d.Body == nil || d.Body.Type() == ast.NullType || d.Body.Type() == ast.CommentType {
			continue // the decoder would zero v and lose its defaults
		}
		if body != nil {
			return errors.New("the file has a second document after '---': merge them into one")
		}
		body = d.Body
	}
	if body == nil {
		return nil
	}
	return yaml.NewDecoder(bytes.NewReader(b), yaml.Strict()).Decode(v)
}

// locateError reduces the decoder's multi-line error to a position and a message.
func locateError(path string, b []byte, err error) error {
	var y yaml.Error
	if !errors.As(err, &y) || y.GetToken() == nil {
		return locateByValue(path, b, err)
	}
	field, message := "config", Explain(y)
	if key := Key(y); key != "" && !strings.HasPrefix(message, "unknown field") {
		field = key
		message = field + ": " + message
	}
	return fleet.Invalid(field, "%s:%d: %s", path, y.GetToken().Position.Line, oneLine(message))
}

// locateByValue finds the line of an error from a value's unmarshaler, such as a duration. Such an error has no
// position but quotes the value.
func locateByValue(path string, b []byte, err error) error {
	message := oneLine(err.Error())
	_, rest, _ := strings.Cut(message, `"`)
	value, _, quoted := strings.Cut(rest, `"`)
	if quoted && strings.HasPrefix(message, "time: ") {
		message = fmt.Sprintf("%q is not %s", value, describeType(reflect.TypeFor[time.Duration]()))
	}
	for i, line := range strings.Split(string(b), "\n") {
		field, after, ok := strings.Cut(line, ":")
		if quoted && ok && value != "" && strings.Contains(after, value) {
			field = oneLine(strings.TrimSpace(field))
			return fleet.Invalid(field, "%s:%d: %s: %s", path, i+1, field, message)
		}
	}
	return fleet.Invalid("config", "%s: %s", path, message)
}

// Explain returns the decoder's error as one line, in YAML terms instead of Go types.
func Explain(err yaml.Error) string {
	var mismatch *yaml.TypeError
	var overflow *yaml.OverflowError
	var kind *yaml.UnexpectedNodeTypeError
	switch {
	case errors.As(err, &mismatch):
		return "expected " + describeType(mismatch.DstType)
	case errors.As(err, &overflow):
		return fmt.Sprintf("%s is out of range", overflow.SrcNum)
	case errors.As(err, &kind):
		return oneLine(fmt.Sprintf("found a %s, expected a %s", kind.Actual.YAMLName(), kind.Expected.YAMLName()))
	}
	return oneLine(err.GetMessage())
}

// Key returns the key whose value caused err, or "" if err does not concern a value.
func Key(err yaml.Error) string {
	colon := err.GetToken().Prev
	if colon == nil || colon.Value != ":" || colon.Prev == nil {
		return ""
	}
	return oneLine(colon.Prev.Value)
}

// describeType describes the YAML form of a Go type.
func describeType(t reflect.Type) string {
	if t == reflect.TypeFor[time.Duration]() {
		return "a duration such as 30s or 5m"
	}
	switch t.Kind() { //nolint:exhaustive // other kinds are integers or do not occur
	case reflect.String:
		return "a string: use a single value, quoted if necessary"
	case reflect.Bool:
		return "true or false"
	case reflect.Slice, reflect.Array:
		return "a list such as [a, b]"
	case reflect.Struct, reflect.Map:
		return "a mapping of keys to values"
	case reflect.Float32, reflect.Float64:
		return "a number"
	}
	return "a whole number"
}

func oneLine(s string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, s)
}

// lineOf returns the line number of a setting such as waf.paranoia, or 1 if the setting is not in the file.
func lineOf(b []byte, field string) (line int) {
	defer func() {
		if recover() != nil {
			line = 1
		}
	}()
	file, err := parser.ParseBytes(b, 0)
	if err != nil {
		return 1
	}
	path, err := yaml.PathString(fmt.Sprintf("$.%s", field))
	if err != nil {
		return 1
	}
	node, err := path.FilterFile(file)
	if err != nil || node == nil || node.GetToken() == nil {
		return 1
	}
	return node.GetToken().Position.Line
}
