// Package localfleet runs Edgefleet as real processes on the loopback addresses of one Linux machine. It is the harness
// under the demo (devfleet), the end-to-end tests, the fault tests and the load tests. It drives the binaries only
// through their command lines, configuration files and public API.
//
// It has three layers:
//
//   - Processes. A [Process] is one run of a [Command]. A [Service] can also be paused and restarted. Children never
//     outlive this process, even after SIGKILL.
//   - Parts of a fleet: [MemberConfig] and [NodeConfig], the customer's [DNSServer], and the ACME CA ([PebbleConfig]).
//   - Fleets. An [Env] allocates directories and addresses, and starts [Members] or a complete [Fleet].
//
// It is not for production use: keys and tokens are stored unprotected.
package localfleet

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync"
	"syscall"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/atomicfile"
)

// Options configures Open.
type Options struct {
	// Dir is the parent of the working directory. The default is the system's temporary directory.
	Dir string
	// Binaries is the directory of the Edgefleet binaries. The default is the directory of this executable.
	Binaries string
	// Keep retains the working directory after Close.
	Keep bool
}

// Env is a temporary working directory together with the processes and loopback addresses allocated for it.
type Env struct {
	// Dir is the absolute path of the working directory.
	Dir string
	// Binaries is the directory of the Edgefleet binaries.
	Binaries string

	keep      bool
	closeOnce sync.Once

	mu        sync.Mutex
	processes []*Process
	// base is the current /24 prefix, and hosts the number of addresses allocated from it.
	base  string
	hosts int
	// memory lists the directories created by MemoryDir.
	memory []string
}

// Open creates the working directory and returns the environment.
func Open(o Options) (*Env, error) {
	if o.Binaries == "" {
		self, err := os.Executable()
		if err != nil {
			return nil, fmt.Errorf("locate executable: %w", err)
		}
		o.Binaries = filepath.Dir(self)
	}
	dir, err := os.MkdirTemp(o.Dir, "edgefleet-localfleet-")
	if err != nil {
		return nil, fleet.Invalid("dir", "cannot create data directory: %v: choose another --dir", err)
	}
	if dir, err = filepath.Abs(dir); err != nil {
		return nil, fmt.Errorf("resolve data directory: %w", err)
	}
	return &Env{Dir: dir, Binaries: o.Binaries, keep: o.Keep}, nil
}

// Close kills all processes. It removes the working directory and the tmpfs directories unless Options.Keep is set.
func (e *Env) Close() (err error) {
	e.closeOnce.Do(func() {
		e.mu.Lock()
		defer e.mu.Unlock()
		for _, p := range e.processes {
			p.Kill()
		}
		if !e.keep {
			for _, dir := range append(e.memory, e.Dir) {
				err = errors.Join(err, os.RemoveAll(dir))
			}
		}
	})
	return err
}

// Start starts a child process in the working directory and logs its output there to c.Name + ".log". Close kills the
// process.
func (e *Env) Start(c Command) (*Process, error) {
	p, err := Start(e.inDir(c))
	if err != nil {
		return nil, err
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.processes = append(e.processes, p)
	return p, nil
}

// RunTool runs a program to completion in the working directory and returns its standard output.
func (e *Env) RunTool(ctx context.Context, name, path string, args ...string) ([]byte, error) {
	return Run(ctx, e.inDir(Command{Name: name, Path: path, Args: args}))
}

func (e *Env) inDir(c Command) Command {
	c.Dir, c.LogFile = e.Dir, filepath.Join(e.Dir, c.Name+".log")
	return c
}

// MemoryDir creates a directory on tmpfs. It is used for data that a real fleet would spread over many disks.
func (e *Env) MemoryDir() (string, error) {
	dir, err := os.MkdirTemp("/dev/shm", "edgefleet-localfleet-")
	if err != nil {
		return "", fmt.Errorf("create tmpfs directory: %w", err)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.memory = append(e.memory, dir)
	return dir, nil
}

// Binary returns the path of an Edgefleet binary.
func (e *Env) Binary(name string) (string, error) {
	path := filepath.Join(e.Binaries, name)
	if _, err := os.Stat(path); err != nil {
		return "", fleet.NewError(fleet.ErrNotFound, "binaries",
			"%s not found: run 'make load' or 'make build', or set --binaries", path)
	}
	return path, nil
}

// AllocateIP returns an unused loopback address 127.x.y.z, with random x and y.
func (e *Env) AllocateIP() (string, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for range 100 {
		if e.base == "" {
			var b [2]byte
			if _, err := rand.Read(b[:]); err != nil {
				return "", fmt.Errorf("choose loopback address: %w", err)
			}
			e.base, e.hosts = fmt.Sprintf("127.%d.%d.", 64+b[0]%128, b[1]), 0
		}
		e.hosts++
		if e.hosts > 250 {
			e.base = ""
			continue
		}
		ip := e.base + fmt.Sprint(e.hosts)
		// Probe the member API port to detect another test on this address.
		ln, err := net.Listen("tcp", HostPort(ip, PortAPI))
		if errors.Is(err, syscall.EADDRINUSE) {
			e.base = ""
			continue
		}
		if err != nil {
			return "", fmt.Errorf("use loopback address %s: %w", ip, err)
		}
		return ip, ln.Close()
	}
	return "", fleet.NewError(fleet.ErrConflict, "address", "no free loopback address found after 100 attempts")
}

// WriteFile atomically replaces a file with mode 0600, creating parent directories as needed.
func WriteFile(path string, b []byte) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return atomicfile.Write(path, b, 0o600)
}

// WriteFile writes a file under the working directory and returns its path.
func (e *Env) WriteFile(name string, b []byte) (string, error) {
	path := filepath.Join(e.Dir, name)
	return path, WriteFile(path, b)
}
