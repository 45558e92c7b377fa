package identity

import (
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
)

// membersFile stores the member addresses that the worker's session last learned.
const membersFile = "members.json"

// maxMembers is the maximum number of members stored.
const maxMembers = 64

// LearnedMembers returns the members that SaveMembers stored in dir. It returns nil if the file is missing or invalid.
// The file is only a hint, because enrollment and configuration also provide addresses.
func LearnedMembers(dir string) []fleet.Endpoints {
	b, err := os.ReadFile(filepath.Join(dir, membersFile))
	var list []fleet.Endpoints
	if err != nil || json.Unmarshal(b, &list) != nil {
		return nil
	}
	return UsableMembers(list)
}

// SaveMembers stores member addresses for renewals and for the next start.
func SaveMembers(dir string, list []fleet.Endpoints) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("save members: %w", err)
	}
	b, err := json.MarshalIndent(UsableMembers(list), "", " ")
	if err != nil {
		return fmt.Errorf("save members: %w", err)
	}
	return writeFile(dir, membersFile, b)
}

// UsableMembers returns the entries that have a valid address, normalized to host:port.
func UsableMembers(list []fleet.Endpoints) []fleet.Endpoints {
	var out []fleet.Endpoints
	for _, e := range list[:min(len(list), maxMembers)] {
		e.API, e.NATS = hostPort(e.API), hostPort(e.NATS)
		if e.API != "" || e.NATS != "" {
			out = append(out, e)
		}
	}
	return out
}

// hostPort returns the host:port of an address or URL, or "" if s is neither.
func hostPort(s string) string {
	if _, rest, ok := strings.Cut(s, "://"); ok {
		s = rest
	}
	s = strings.TrimSuffix(s, "/")
	if host, port, err := net.SplitHostPort(s); err != nil || host == "" || port == "" || strings.ContainsAny(s, "/?#@ ") {
		return ""
	}
	return s
}
