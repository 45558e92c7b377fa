package controlplane

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"syscall"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// listen binds addr and turns common failures into actionable errors.
func listen(field, addr string) (net.Listener, error) {
	ln, err := net.Listen("tcp", addr)
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return nil, fleet.NewError(fleet.ErrConflict, field,
			"%s: address %s is in use by another process: stop it or change %s", field, addr, field)
	case errors.Is(err, syscall.EACCES):
		return nil, fleet.NewError(fleet.ErrDenied, field,
			"%s: no permission to listen on %s: use a port above 1023 or grant CAP_NET_BIND_SERVICE", field, addr)
	case err != nil:
		return nil, fmt.Errorf("%s: listen: %w", field, err)
	}
	return ln, nil
}

func ignoreClosed(err error) error {
	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}

func (m *member) startAdmin(ctx context.Context) error {
	ln, err := listen("admin_listen", m.config.AdminListen)
	if err != nil {
		return err
	}
	m.serve(ctx, "admin", ln, &http.Server{Handler: m.tel.Handler(), ReadHeaderTimeout: 5 * time.Second})
	return nil
}

// serve runs an HTTP server as a lifecycle component.
func (m *member) serve(ctx context.Context, name string, ln net.Listener, srv *http.Server) {
	srv.ErrorLog = slog.NewLogLogger(m.tel.Logger.Handler(), slog.LevelDebug) // mostly failed handshakes from unknown clients
	m.components.Start(ctx, name, func(ctx context.Context) error {
		drained := make(chan struct{})
		stop := context.AfterFunc(ctx, func() {
			defer close(drained)
			stopCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout/3)
			defer cancel()
			if srv.Shutdown(stopCtx) != nil {
				_ = srv.Close() // terminate long-lived streams
			}
		})
		defer stop()
		var err error
		if srv.TLSConfig != nil {
			err = srv.ServeTLS(ln, "", "")
		} else {
			err = srv.Serve(ln)
		}
		if errors.Is(err, http.ErrServerClosed) {
			<-drained // in-flight requests depend on the components that stop next
			return nil
		}
		return err
	})
}
