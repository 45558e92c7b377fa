// Command edgenode is the worker of an edge node. It terminates TLS, inspects requests and forwards them to customer
// origins. edgesupervisor starts it and passes it the listening sockets.
package main

import (
	"context"
	"os"

	"github.com/edgefleet/edgefleet/edgenode/cmd/edgenode/cli"
	"github.com/edgefleet/edgefleet/fleet/sys/program"
)

func main() { os.Exit(program.Execute(context.Background(), cli.Command(nil))) }
