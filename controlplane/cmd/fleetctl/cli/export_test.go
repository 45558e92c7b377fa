package cli

import (
	"io"

	"github.com/spf13/cobra"
)

// NewProgress returns a progress line for a terminal of the given width. Zero means no terminal.
func NewProgress(w io.Writer, width int) interface {
	Show(line, elapsed string)
	End()
} {
	return testProgress{&progress{w: w, width: width}}
}

type testProgress struct{ *progress }

func (s testProgress) Show(line, elapsed string) { s.show(line, elapsed) }
func (s testProgress) End()                      { s.end() }

// Root returns the root command.
func Root(o Options) *cobra.Command { return (&app{Options: o}).root() }
