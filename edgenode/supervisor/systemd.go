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

// notify tells systemd how the service is, if that wants to know: READY=1, STOPPING=1.
func notify(state string) error {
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

// activated are the sockets that systemd holds for the service, by their FileDescriptorName: https, http and admin. While a supervisor
// starts anew, connections wait in them.
func activated() map[string]*os.File {
	const first = 3
	count, err := strconv.Atoi(os.Getenv("LISTEN_FDS"))
	if err != nil || os.Getenv("LISTEN_PID") != strconv.Itoa(os.Getpid()) {
		return nil
	}
	names := strings.Split(os.Getenv("LISTEN_FDNAMES"), ":")
	sockets := map[string]*os.File{}
	for i := range min(count, len(names)) {
		syscall.CloseOnExec(first + i)
		sockets[names[i]] = os.NewFile(uintptr(first+i), names[i])
	}
	for _, name := range []string{"LISTEN_FDS", "LISTEN_PID", "LISTEN_FDNAMES"} { // they are not for workers
		_ = os.Unsetenv(name)
	}
	return sockets
}
