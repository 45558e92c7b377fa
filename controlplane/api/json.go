package api

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
)

// maxDepth limits the nesting of a request body. Valid requests have fewer than 8 levels.
const maxDepth = 32

// unmarshal is json.Unmarshal but rejects duplicate keys. Decoders disagree on which duplicate wins, so the validated
// value could differ from the value used. Like encoding/json, it compares keys case-insensitively.
func unmarshal(b []byte, v any) error {
	if _, first := v.(*any); first { // huma decodes each body twice: into any for validation, then into its type
		if err := checkDuplicateKeys(b); err != nil {
			return err
		}
	}
	return json.Unmarshal(b, v)
}

// checkDuplicateKeys rejects duplicate keys and excessive nesting. It leaves other errors to json.Unmarshal.
func checkDuplicateKeys(b []byte) error {
	type level struct {
		names map[string]bool // nil in an array
		key   bool            // the next token is a key
	}
	var open []level
	dec := json.NewDecoder(bytes.NewReader(b))
	for {
		tok, err := dec.Token()
		if err != nil {
			return nil //nolint:nilerr // EOF, or a syntax error that json.Unmarshal reports
		}
		top := len(open) - 1
		if name, ok := tok.(string); ok && top >= 0 && open[top].key {
			fold := strings.ToLower(name)
			if open[top].names[fold] {
				return fmt.Errorf("duplicate key %.64q in a JSON object", name)
			}
			open[top].names[fold], open[top].key = true, false
			continue
		}
		if top >= 0 && open[top].names != nil {
			open[top].key = true // a key follows this value
		}
		switch tok {
		case json.Delim('{'):
			open = append(open, level{names: map[string]bool{}, key: true})
		case json.Delim('['):
			open = append(open, level{})
		case json.Delim('}'), json.Delim(']'):
			open = open[:top]
		}
		if len(open) > maxDepth {
			return fmt.Errorf("the body is nested deeper than %d levels", maxDepth)
		}
	}
}
