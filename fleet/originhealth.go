package fleet

import "time"

const (
	// MaxEjectedOrigins bounds Report.OriginsOut, maxOutReason the reason in one of them, in bytes.
	MaxEjectedOrigins = 128
	maxOriginReason   = 64
)

// EjectedOrigin is one server of a host that a node passes over, while it has another.
type EjectedOrigin struct {
	Host HostName `json:"host"`
	// Server is host:port as the node dials it.
	Server string `json:"server"`
	// Reason is that of edgefleet_proxy_origin_errors_total, or "health check: " and why.
	Reason string    `json:"reason"`
	Since  time.Time `json:"since"`
}

// validateEjectedOrigins checks what a node says of origins: it is kept in memory, and shown.
func (r Report) validateEjectedOrigins() error {
	if n := len(r.EjectedOrigins); n > MaxEjectedOrigins {
		return NewError(ErrTooLarge, "ejected_origins", "%d origins are reported; the limit is %d", n, MaxEjectedOrigins)
	}
	for _, o := range r.EjectedOrigins {
		if len(o.Host) > 253 || len(o.Server) > 300 || len(o.Reason) > maxOriginReason {
			return NewError(ErrTooLarge, "ejected_origins", "an origin out of %d bytes", len(o.Host)+len(o.Server)+len(o.Reason))
		}
	}
	return nil
}

// TruncateOriginReason is a reason of at most as many bytes as a report takes.
func TruncateOriginReason(s string) string { return s[:min(len(s), maxOriginReason)] }
