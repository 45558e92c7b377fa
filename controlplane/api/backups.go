package api

import (
	"context"
	"net/http"

	"github.com/edgefleet/edgefleet/fleet"
)

func (a *API) registerBackups() {
	handle(a, op("backup-status", http.MethodGet, "/v1/cluster/backups", "Get the status of scheduled backups", operators, fleet.PermClusterRead, fleet.DutyContinuity), a.backupStatus)
}

// backupStatus normally runs on the leader, which takes the backups. A stale read returns the local member's status.
func (a *API) backupStatus(_ context.Context, _ *ReadQuery) (*Body[fleet.BackupStatus], error) {
	return &Body[fleet.BackupStatus]{Body: a.o.Backups()}, nil
}
