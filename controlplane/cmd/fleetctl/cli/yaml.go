package cli

import (
	"io"
	"os"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/configfile"
)

// maxFile is the maximum size of an input file, in bytes.
const maxFile = 1 << 20

// readFile reads a user-specified file, or standard input for "-".
func (a *app) readFile(field, path string) ([]byte, error) {
	r := a.In
	if path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return nil, fleet.Invalid(field, "%v", err)
		}
		defer func() { _ = f.Close() }() // read-only
		r = f
	}
	b, err := io.ReadAll(io.LimitReader(r, maxFile+1))
	if err != nil {
		return nil, fleet.Invalid(field, "read %s: %v", path, err)
	}
	if len(b) > maxFile {
		return nil, fleet.NewError(fleet.ErrTooLarge, field, "%s is larger than %d bytes", path, maxFile)
	}
	return b, nil
}

// decodeYAML decodes one YAML or JSON document into v and validates it with check. Errors name the file, line and
// field. They never quote other lines, which may contain a token.
func decodeYAML(name string, b []byte, v any, check func() error) error {
	err := configfile.Parse(name, b, v, func() error {
		if err := check(); err != nil {
			return fleet.AsError(err) // keeps the text of wrapping errors in the message
		}
		return nil
	})
	if e := fleet.AsError(err); e != nil && e.Field == "config" {
		e.Field = "file"
		return e
	}
	return err
}
