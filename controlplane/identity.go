package controlplane

import (
	"context"
	"crypto/ecdsa"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// membership identifies the cluster of a data directory. It is written last, so its presence marks a completed init or
// join.
type membership struct {
	Cluster  fleet.ClusterID `json:"cluster"`
	Member   fleet.MemberID  `json:"member"`
	Zone     fleet.HostName  `json:"zone"`
	MemberCA string          `json:"member_ca"`
	NodeCA   string          `json:"node_ca"`
	APICA    string          `json:"api_ca"`
	// Peers are the API addresses that this member announces itself to. It is empty on the member that ran init.
	Peers []string `json:"peers,omitempty"`
}

// requireEmpty creates the identity directory and fails if the data directory is not empty. existed reports whether the
// data directory already existed.
func (c Config) requireEmpty(command string) (existed bool, err error) {
	if err := c.checkOwner(); err != nil {
		return true, err
	}
	if m, err := c.loadMembership(); err == nil {
		return true, fleet.NewError(fleet.ErrConflict, "data_dir", "%s already contains member %s of cluster %s: start it with 'controlplane run' or use another data_dir for %s", c.DataDir, m.Member, m.Cluster, command)
	}
	switch ok, err := c.isDataDirEmpty(); {
	case err != nil:
		return true, err
	case !ok:
		return true, fleet.NewError(fleet.ErrConflict, "data_dir", "%s is not empty: %s requires an empty directory; move its contents aside first", c.DataDir, command)
	}
	_, err = os.Stat(c.DataDir)
	existed = err == nil
	if err := os.MkdirAll(c.path(dirIdentity), 0o700); err != nil {
		return existed, fleet.Invalid("data_dir", "data_dir: cannot create %s: %v", c.DataDir, err)
	}
	return existed, nil
}

// discard rolls back a failed init or join, leaving the directory empty or absent as before.
func (c Config) discard(existed bool) error {
	if !existed {
		return os.RemoveAll(c.DataDir)
	}
	entries, err := os.ReadDir(c.DataDir) // the directory may be a mount point, or its parent may not be writable
	for _, e := range entries {
		err = errors.Join(err, os.RemoveAll(c.path(e.Name())))
	}
	return err
}

func (c Config) loadMembership() (membership, error) {
	b, err := os.ReadFile(c.path(fileCluster))
	if errors.Is(err, os.ErrNotExist) {
		return membership{}, fleet.NewError(fleet.ErrNotFound, "data_dir", "%s contains no member: run 'controlplane init' on the first machine or 'controlplane join' on the others", c.DataDir)
	}
	if err != nil {
		return membership{}, fmt.Errorf("read %s: %w", fileCluster, err)
	}
	var m membership
	if err := fleet.DecodeStrict(b, &m); err != nil {
		return m, fleet.NewError(fleet.ErrCorrupt, "data_dir", "%s is corrupt (%v): move %s aside and join again", c.path(fileCluster), err, c.DataDir)
	}
	if m.Member != c.Member {
		return m, fleet.NewError(fleet.ErrConflict, "member", "%s belongs to member %s, but the configuration specifies %s: correct member or data_dir", c.DataDir, m.Member, c.Member)
	}
	if c.ClusterZone != "" && m.Zone != c.ClusterZone {
		return m, fleet.NewError(fleet.ErrConflict, "cluster_zone", "%s belongs to a cluster with zone %s, but the configuration specifies %s: correct cluster_zone or data_dir", c.DataDir, m.Zone, c.ClusterZone)
	}
	return m, nil
}

func (c Config) saveMembership(m membership) error {
	b, err := json.MarshalIndent(m, "", "  ")
	if err != nil {
		return fmt.Errorf("encode %s: %w", fileCluster, err)
	}
	for name, pem := range map[string]string{"api-ca.crt": m.APICA, "member-ca.crt": m.MemberCA, "node-ca.crt": m.NodeCA} {
		if err := writeFile(c.path(name), []byte(pem), 0o644); err != nil {
			return err
		}
	}
	return writeFile(c.path(fileCluster), b, 0o600)
}

// writeFile writes a file atomically and durably.
func writeFile(path string, b []byte, mode os.FileMode) error {
	tmp, err := os.OpenFile(path+".tmp", os.O_CREATE|os.O_TRUNC|os.O_WRONLY, mode)
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	_, err = tmp.Write(b)
	if err = errors.Join(err, tmp.Sync(), tmp.Close()); err == nil {
		err = os.Rename(path+".tmp", path)
	}
	if err == nil {
		err = syncDir(filepath.Dir(path))
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return nil
}

func syncDir(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

// trust contains the certificates and CA pools of a running member.
type trust struct {
	membership
	source              *mtls.Source
	apiSource           *mtls.Source
	memberCA, clientCAs *x509.CertPool
	apiCA               *x509.CertPool
}

func (c Config) loadTrust(m membership) (trust, error) {
	t := trust{membership: m}
	var err error
	if t.source, err = mtls.OpenSource(c.certFile("member"), c.keyFile("member")); err != nil {
		return t, fmt.Errorf("open member identity: %w", err)
	}
	if t.apiSource, err = mtls.OpenSource(c.certFile("api"), c.keyFile("api")); err != nil {
		return t, fmt.Errorf("open API certificate: %w", err)
	}
	if t.memberCA, err = mtls.PoolFromPEM([]byte(m.MemberCA)); err != nil {
		return t, fmt.Errorf("member CA: %w", err)
	}
	if t.clientCAs, err = mtls.PoolFromPEM([]byte(m.MemberCA), []byte(m.NodeCA)); err != nil {
		return t, fmt.Errorf("client CAs: %w", err)
	}
	if t.apiCA, err = mtls.PoolFromPEM([]byte(m.APICA)); err != nil {
		return t, fmt.Errorf("API CA: %w", err)
	}
	return t, t.checkMember()
}

// checkMember verifies that the certificate identifies this member of this cluster.
func (t trust) checkMember() error {
	leaf := t.source.Certificate().Leaf
	if _, err := leaf.Verify(x509.VerifyOptions{Roots: t.memberCA, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}); err != nil {
		return fleet.NewError(fleet.ErrDenied, "data_dir", "the member certificate was not issued by cluster %s (%v): join again with a new token", t.Cluster, err)
	}
	if len(leaf.URIs) != 1 || leaf.URIs[0].String() != fleet.MemberSPIFFE(t.Cluster, t.Member) {
		return fleet.NewError(fleet.ErrDenied, "data_dir", "the member certificate does not identify member %s: join again with a new token", t.Member)
	}
	return nil
}

// newKey generates a private key and a CSR.
func newKey() (key *ecdsa.PrivateKey, keyPEM, csr []byte, err error) {
	if key, err = mtls.NewKey(); err != nil {
		return nil, nil, nil, err
	}
	if keyPEM, err = mtls.EncodeKey(key); err != nil {
		return nil, nil, nil, err
	}
	csr, err = mtls.CSR(key)
	return key, keyPEM, csr, err
}

// loadKEK loads the key-encryption key. It returns nil if none is configured or the file does not exist.
func (c Config) loadKEK() (*keyring.KEK, error) {
	if c.KEKFile == "" {
		return nil, nil
	}
	k, err := newKEKLoader(c.provider(), kekTimeout).load(context.Background())
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, fleet.ErrNotFound) {
		return nil, nil
	}
	return k, err
}
