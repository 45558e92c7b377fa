// Command badnode is an edge worker with an injected defect, used to test rollouts. Package releaser defines the
// defects and builds releases of this binary.
package main

import (
	"context"
	"crypto/x509"
	"fmt"
	"math/rand/v2"
	"os"
	"time"

	"github.com/edgefleet/edgefleet/deploy/localfleet/releaser"
	"github.com/edgefleet/edgefleet/edgenode"
	"github.com/edgefleet/edgefleet/edgenode/cmd/edgenode/cli"
	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/program"
)

func main() {
	defect, err := releaser.CurrentDefect()
	if err != nil {
		fmt.Fprintln(os.Stderr, "badnode:", err)
		os.Exit(1)
	}
	os.Exit(program.Execute(context.Background(), cli.Command(func(o *edgenode.Options) { injectDefect(o, defect) })))
}

// injectDefect applies the defect to the worker's options.
func injectDefect(o *edgenode.Options, defect string) {
	switch defect {
	case releaser.Crash:
		os.Exit(3)
	case releaser.CrashLater:
		time.AfterFunc(10*time.Second, func() { os.Exit(3) })
	case releaser.Hang:
		o.Ready = func() error { select {} }
	case releaser.Disconnected:
		o.Identity.Members, o.Identity.API = x509.NewCertPool(), x509.NewCertPool() // trust no member
	case releaser.Errors, releaser.BlocksNothing, releaser.BlocksAll, releaser.Slow, releaser.Latent:
		o.WrapInspector = func(engine proxy.Inspector) proxy.Inspector { return faultyEngine{engine, defect} }
	}
}

// extraInspections is the number of redundant inspections that triples a request's CPU time. Most of that time is
// normally spent on TLS and proxying.
const extraInspections = 6

// faultyEngine wraps a WAF engine with a defect.
type faultyEngine struct {
	engine proxy.Inspector
	defect string
}

// Inspect implements proxy.Inspector.
func (e faultyEngine) Inspect(ctx context.Context, in waf.Input) waf.Decision {
	switch e.defect {
	case releaser.Errors:
		if rand.IntN(100) == 0 {
			panic("injected panic in 1% of requests")
		}
	case releaser.Latent:
		if in.Sensitivity.ParanoiaLevel == fleet.MaxParanoiaLevel {
			panic("injected panic at the highest paranoia level")
		}
	case releaser.BlocksNothing:
		return waf.Decision{}
	case releaser.BlocksAll:
		d := e.engine.Inspect(ctx, in)
		d.Block = true
		return d
	case releaser.Slow:
		for range extraInspections {
			e.engine.Inspect(ctx, in)
		}
	}
	return e.engine.Inspect(ctx, in)
}
