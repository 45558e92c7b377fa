// Command badnode is the worker of an edge host with something wrong, to try what a rollout does about it. Package releaser says what
// can be wrong, and makes releases of it.
package main

import (
	"context"
	"crypto/x509"
	"fmt"
	"math/rand/v2"
	"os"
	"time"

	"github.com/edgefleet/edgefleet/deploy/releaser"
	"github.com/edgefleet/edgefleet/edgenode"
	"github.com/edgefleet/edgefleet/edgenode/cmd/edgenode/cli"
	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability/program"
)

func main() {
	wrong, err := releaser.CurrentDefect()
	if err != nil {
		fmt.Fprintln(os.Stderr, "badnode:", err)
		os.Exit(1)
	}
	os.Exit(program.Execute(context.Background(), cli.Command(func(o *edgenode.Options) { spoil(o, wrong) })))
}

// spoil gives a worker its defect.
func spoil(o *edgenode.Options, wrong string) {
	switch wrong {
	case releaser.Crash:
		os.Exit(3)
	case releaser.CrashLater:
		time.AfterFunc(10*time.Second, func() { os.Exit(3) })
	case releaser.Hang:
		o.Ready = func() error { select {} }
	case releaser.Disconnected:
		o.Identity.Members, o.Identity.API = x509.NewCertPool(), x509.NewCertPool() // no member is what it says
	case releaser.Errors, releaser.BlocksNothing, releaser.BlocksAll, releaser.Slow, releaser.Latent:
		o.WrapInspector = func(engine proxy.Inspector) proxy.Inspector { return judge{engine, wrong} }
	}
}

// slower is how often a request is judged in vain, for a worker that takes three times the processor time: most of what a request
// takes is TLS and the way to the origin.
const slower = 6

// judge is an engine with a defect.
type judge struct {
	engine proxy.Inspector
	wrong  string
}

// Inspect implements proxy.Judge.
func (j judge) Inspect(ctx context.Context, in waf.Input) waf.Decision {
	switch j.wrong {
	case releaser.Errors:
		if rand.IntN(100) == 0 {
			panic("one in a hundred")
		}
	case releaser.Latent:
		if in.Sensitivity.ParanoiaLevel == fleet.MaxParanoiaLevel {
			panic("nobody had this level before")
		}
	case releaser.BlocksNothing:
		return waf.Decision{}
	case releaser.BlocksAll:
		d := j.engine.Inspect(ctx, in)
		d.Block = true
		return d
	case releaser.Slow:
		for range slower {
			j.engine.Inspect(ctx, in)
		}
	}
	return j.engine.Inspect(ctx, in)
}
