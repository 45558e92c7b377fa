package cli_test

import (
	"context"
	"os"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/edgefleet/edgefleet/edgenode/cmd/edgenode/cli"
	"github.com/edgefleet/edgefleet/fleet/sys/program"
)

func TestMain(m *testing.M) {
	testscript.Main(m, map[string]func(){
		"edgenode": func() { os.Exit(program.Execute(context.Background(), cli.Command(nil))) },
	})
}

func TestScripts(t *testing.T) {
	testscript.Run(t, testscript.Params{Dir: "testdata"})
}
