package controlplane

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/fleet"
)

// envName matches a valid environment variable name.
var envName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]{0,127}$`)

// maxDSN limits the size of the connection string file in bytes.
const maxDSN = 16 << 10

func (e Events) validate() error {
	p := e.Postgres
	switch {
	case p.DSNFile != "" && p.DSNEnv != "":
		return fleet.Invalid("events.postgres.dsn_env", "dsn_file and dsn_env are mutually exclusive")
	case p.DSNFile != "" && !filepath.IsAbs(p.DSNFile):
		return fleet.Invalid("events.postgres.dsn_file", "%q is not an absolute path", p.DSNFile)
	case p.DSNEnv != "" && !envName.MatchString(p.DSNEnv):
		return fleet.Invalid("events.postgres.dsn_env", "the value (%d characters) is not an environment variable name such as EDGEFLEET_EVENTS_DSN: do not "+
			"put the connection string in this file", len(p.DSNEnv))
	}
	return nil
}

// open returns the PostgreSQL settings, or nil if each member stores events locally.
func (p EventsPostgres) open() (*events.Postgres, error) {
	switch {
	case p.DSNEnv != "":
		dsn := os.Getenv(p.DSNEnv)
		if dsn == "" {
			return nil, fleet.Invalid("events.postgres.dsn_env", "the environment variable %s is not set or empty", p.DSNEnv)
		}
		return &events.Postgres{DSN: dsn}, nil
	case p.DSNFile != "":
		info, err := os.Stat(p.DSNFile)
		if err == nil && info.Size() > maxDSN {
			return nil, fleet.Invalid("events.postgres.dsn_file", "%s has %d bytes, but a connection string is limited to %d", p.DSNFile, info.Size(), maxDSN)
		}
		var b []byte
		if err == nil {
			b, err = os.ReadFile(p.DSNFile)
		}
		if err != nil {
			return nil, fleet.Invalid("events.postgres.dsn_file", "cannot read the file: %v", err)
		}
		return &events.Postgres{DSN: strings.TrimSpace(string(b))}, nil
	}
	return nil, nil
}
