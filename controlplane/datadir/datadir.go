// Package datadir manages the data directory of a control plane member: the record of the cluster that it belongs to
// ([Membership]), its certificates ([Identity]) and their renewal ([Renewer]), temporary files, and the disk space that
// is reserved for the Raft log.
package datadir

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"syscall"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/atomicfile"
)

// File names in the data directory.
const (
	fileCluster  = "cluster.json"
	fileOperator = "operator.token"
	fileRecovery = "recovery.key"
	fileAPICA    = "api-ca.crt"
	dirIdentity  = "identity"
)

// Name prefixes of temporary files and directories, which [Dir.RemoveTempFiles] deletes.
const (
	DrillPrefix  = "drill-"
	BackupPrefix = "backup-"
	uploadPrefix = "upload-" // used by package api
)

// Dir is the data directory of a member.
type Dir struct {
	// Root is the absolute path of the directory.
	Root string
	// Member is the member that the directory must belong to.
	Member fleet.MemberID
	// Zone, if set, is the edge zone that the directory's cluster must have.
	Zone fleet.HostName
	// Advertise is the IP address or DNS name for the API certificate.
	Advertise string
}

// Path returns a path in the data directory.
func (d Dir) Path(elem ...string) string {
	return filepath.Join(append([]string{d.Root}, elem...)...)
}

// RaftDir returns the directory of the Raft log and snapshots.
func (d Dir) RaftDir() string { return d.Path("raft") }

// APICAFile returns the path of the API CA certificate.
func (d Dir) APICAFile() string { return d.Path(fileAPICA) }

// OperatorTokenFile returns the path of the first operator token.
func (d Dir) OperatorTokenFile() string { return d.Path(fileOperator) }

// RecoveryKeyFile returns the path to which init writes the recovery key.
func (d Dir) RecoveryKeyFile() string { return d.Path(fileRecovery) }

// SaveOperatorToken writes the first operator token with mode 0600.
func (d Dir) SaveOperatorToken(token string) error {
	return atomicfile.Write(d.OperatorTokenFile(), []byte(token+"\n"), 0o600)
}

// SaveRecoveryKey writes the PEM recovery key with mode 0600.
func (d Dir) SaveRecoveryKey(pem []byte) error {
	return atomicfile.Write(d.RecoveryKeyFile(), pem, 0o600)
}

// IsEmpty reports whether the data directory is missing or empty.
func (d Dir) IsEmpty() (bool, error) {
	entries, err := os.ReadDir(d.Root)
	if os.IsNotExist(err) {
		return true, nil
	}
	if err != nil {
		return false, fleet.Invalid("data_dir", "cannot read %s: %v", d.Root, err)
	}
	return len(entries) == 0, nil
}

// CheckOwner rejects running as root on a data directory that another user owns. That user could not read the files
// that root creates, so the service would fail to start.
func (d Dir) CheckOwner() error {
	info, err := os.Stat(d.Root)
	if err != nil || os.Geteuid() != 0 {
		return nil //nolint:nilerr // later use of the directory reports a better error
	}
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok || st.Uid == 0 {
		return nil
	}
	name := strconv.FormatUint(uint64(st.Uid), 10)
	if u, err := user.LookupId(name); err == nil {
		name = u.Username
	}
	return fleet.NewError(fleet.ErrDenied, "data_dir",
		"%s is owned by user %s, who could not read files written by root: run 'sudo -u %[2]s controlplane …'", d.Root, name)
}

// RemoveTempFiles deletes the state copies, uploads and drill keys that a killed process left behind.
func (d Dir) RemoveTempFiles() error {
	for _, prefix := range []string{DrillPrefix, BackupPrefix, uploadPrefix} {
		paths, _ := filepath.Glob(d.Path(prefix + "*")) // Glob only fails on a bad pattern
		for _, path := range paths {
			if err := os.RemoveAll(path); err != nil {
				return fmt.Errorf("remove temporary files: %w", err)
			}
		}
	}
	return nil
}

// Membership identifies the cluster of a data directory. It is written last, so its presence marks a completed init or
// join.
type Membership struct {
	Cluster  fleet.ClusterID `json:"cluster"`
	Member   fleet.MemberID  `json:"member"`
	Zone     fleet.HostName  `json:"zone"`
	MemberCA string          `json:"member_ca"`
	NodeCA   string          `json:"node_ca"`
	APICA    string          `json:"api_ca"`
	// Peers are the API addresses that this member announces itself to. It is empty on the member that ran init.
	Peers []string `json:"peers,omitempty"`
}

// NewMembership returns the Membership of a member of cluster c.
func NewMembership(c fleet.Cluster, member fleet.MemberID) Membership {
	return Membership{Cluster: c.ID, Member: member, Zone: c.Zone, MemberCA: c.MemberCA, NodeCA: c.NodeCA, APICA: c.APICA}
}

// RequireEmpty creates the identity directory and fails if the data directory is not empty. existed reports whether the
// data directory already existed.
func (d Dir) RequireEmpty(command string) (existed bool, err error) {
	if err := d.CheckOwner(); err != nil {
		return true, err
	}
	if m, err := d.LoadMembership(); err == nil {
		return true, fleet.NewError(fleet.ErrConflict, "data_dir",
			"%s already contains member %s of cluster %s: start it with 'controlplane run' or use another data_dir for %s",
			d.Root, m.Member, m.Cluster, command)
	}
	switch ok, err := d.IsEmpty(); {
	case err != nil:
		return true, err
	case !ok:
		return true, fleet.NewError(fleet.ErrConflict, "data_dir",
			"%s is not empty: %s requires an empty directory; move its contents aside first", d.Root, command)
	}
	_, err = os.Stat(d.Root)
	existed = err == nil
	if err := os.MkdirAll(d.Path(dirIdentity), 0o700); err != nil {
		return existed, fleet.Invalid("data_dir", "data_dir: cannot create %s: %v", d.Root, err)
	}
	return existed, nil
}

// Discard rolls back a failed init or join, leaving the directory empty or absent as before.
func (d Dir) Discard(existed bool) error {
	if !existed {
		return os.RemoveAll(d.Root)
	}
	entries, err := os.ReadDir(d.Root) // the directory may be a mount point, or its parent may not be writable
	for _, e := range entries {
		err = errors.Join(err, os.RemoveAll(d.Path(e.Name())))
	}
	return err
}

// LoadMembership reads the Membership and checks it against the configured member and zone.
func (d Dir) LoadMembership() (Membership, error) {
	b, err := os.ReadFile(d.Path(fileCluster))
	if errors.Is(err, os.ErrNotExist) {
		return Membership{}, fleet.NewError(fleet.ErrNotFound, "data_dir",
			"%s contains no member: run 'controlplane init' on the first machine or 'controlplane join' on the others",
			d.Root)
	}
	if err != nil {
		return Membership{}, fmt.Errorf("read %s: %w", fileCluster, err)
	}
	var m Membership
	if err := fleet.DecodeStrict(b, &m); err != nil {
		return m, fleet.NewError(fleet.ErrCorrupt, "data_dir", "%s is corrupt (%v): move %s aside and join again",
			d.Path(fileCluster), err, d.Root)
	}
	if m.Member != d.Member {
		return m, fleet.NewError(fleet.ErrConflict, "member",
			"%s belongs to member %s, but the configuration specifies %s: correct member or data_dir", d.Root,
			m.Member, d.Member)
	}
	if d.Zone != "" && m.Zone != d.Zone {
		return m, fleet.NewError(fleet.ErrConflict, "cluster_zone",
			"%s belongs to a cluster with zone %s, but the configuration specifies %s: correct cluster_zone or data_dir",
			d.Root, m.Zone, d.Zone)
	}
	return m, nil
}

// SaveMembership writes the CA certificates and then m, which completes an init, a join or a restore.
func (d Dir) SaveMembership(m Membership) error {
	b, err := json.MarshalIndent(m, "", "  ")
	if err != nil {
		return fmt.Errorf("encode %s: %w", fileCluster, err)
	}
	for name, pem := range map[string]string{fileAPICA: m.APICA, "member-ca.crt": m.MemberCA, "node-ca.crt": m.NodeCA} {
		if err := atomicfile.Write(d.Path(name), []byte(pem), 0o644); err != nil {
			return err
		}
	}
	return atomicfile.Write(d.Path(fileCluster), b, 0o600)
}
