package controlplane

import (
	"os"
	"os/user"
	"strconv"
	"syscall"

	"github.com/edgefleet/edgefleet/fleet"
)

// checkOwner rejects running as root on a data directory that another user owns. That user could not read the files
// that root creates, so the service would fail to start.
func (c Config) checkOwner() error {
	info, err := os.Stat(c.DataDir)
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
	return fleet.NewError(fleet.ErrDenied, "data_dir", "%s is owned by user %s, who could not read files written by root: run 'sudo -u %[2]s controlplane …'", c.DataDir, name)
}
