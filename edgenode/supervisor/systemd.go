package supervisor

import (
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"syscall"
)

// sdNotify sends a state such as READY=1 or STOPPING=1 to systemd. It does nothing if NOTIFY_SOCKET is unset.
func sdNotify(state string) error {
	path := os.Getenv("NOTIFY_SOCKET")
	if path == "" {
		return nil
	}
	conn, err := net.DialUnix("unixgram", nil, &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		return fmt.Errorf("notify systemd: %w", err)
	}
	_, err = conn.Write([]byte(state))
	return errors.Join(err, conn.Close())
}

// activatedSockets returns the sockets passed by systemd socket activation, keyed by FileDescriptorName (https, http
// and admin). They queue connections while the supervisor restarts.
func activatedSockets() map[string]*os.File {
	const firstFD = 3
	count, err := strconv.Atoi(os.Getenv("LISTEN_FDS"))
	if err != nil || os.Getenv("LISTEN_PID") != strconv.Itoa(os.Getpid()) {
		return nil
	}
	names := strings.Split(os.Getenv("LISTEN_FDNAMES"), ":")
	sockets := map[string]*os.File{}
	for i := range min(count, len(names)) {
		syscall.CloseOnExec(firstFD + i)
		sockets[names[i]] = os.NewFile(uintptr(firstFD+i), names[i])
	}
	for _, name := range []string{"LISTEN_FDS", "LISTEN_PID", "LISTEN_FDNAMES"} { // workers must not inherit these
		_ = os.Unsetenv(name)
	}
	return sockets
}
