package report

import (
	"cmp"
	"fmt"
	"runtime"
	"strings"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

const unknown = "unknown"

// Machine describes the machine on which a load test ran.
type Machine struct {
	CPU    string `json:"cpu"`
	Cores  int    `json:"cores"`
	Memory string `json:"memory"`
	Kernel string `json:"kernel"`
	Go     string `json:"go"`
	// Disk is the device and file system of the data directory.
	Disk string `json:"disk"`
	// Load is the one-minute load average at the start. More than a few tenths indicates other activity.
	Load string `json:"load"`
}

// String returns a one-line summary.
func (m Machine) String() string {
	return fmt.Sprintf("%s, %d cores, %s, kernel %s, %s, data on %s, load %s", m.CPU, m.Cores, m.Memory, m.Kernel,
		m.Go, m.Disk, m.Load)
}

// ThisMachine describes the local machine, with dir as the data directory. Unavailable values are "unknown".
func ThisMachine(dir string) Machine {
	m := Machine{
		CPU: unknown, Cores: runtime.NumCPU(), Memory: unknown, Kernel: unknown, Go: runtime.Version(),
		Disk: disk(dir), Load: unknown,
	}
	var u unix.Utsname
	if unix.Uname(&u) == nil {
		m.Kernel = unix.ByteSliceToString(u.Release[:])
	}
	fs, err := procfs.NewDefaultFS()
	if err != nil {
		return m
	}
	if cpus, err := fs.CPUInfo(); err == nil && len(cpus) > 0 {
		m.CPU = cmp.Or(cpus[0].ModelName, unknown)
	}
	if memory, err := fs.Meminfo(); err == nil && memory.MemTotal != nil {
		m.Memory = fmt.Sprintf("%d kB", *memory.MemTotal)
	}
	if load, err := fs.LoadAvg(); err == nil {
		m.Load = fmt.Sprintf("%.2f", load.Load1)
	}
	return m
}

// disk describes the mount that contains dir, found by the longest matching mount point.
func disk(dir string) string {
	mounts, err := procfs.GetMounts()
	if err != nil {
		return unknown
	}
	best, found := "", unknown
	for _, m := range mounts {
		contains := m.MountPoint == "/" || dir == m.MountPoint || strings.HasPrefix(dir, m.MountPoint+"/")
		if contains && len(m.MountPoint) >= len(best) {
			best, found = m.MountPoint, m.Source+" ("+m.FSType+")"
		}
	}
	return found
}
