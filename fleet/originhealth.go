package fleet

import "time"

const (
	// MaxEjectedOrigins is the maximum length of Report.EjectedOrigins. maxOriginReason is the maximum length of a
	// reason in bytes.
	MaxEjectedOrigins = 128
	maxOriginReason   = 64
)

// EjectedOrigin is an unhealthy origin server that a node skips while another is available.
type EjectedOrigin struct {
	// Host is the hostname that the origin belongs to.
	Host HostName `json:"host"`
	// Server is the host:port that the node dials.
	Server string `json:"server"`
	// Reason is a reason label of edgefleet_proxy_origin_errors_total, or "health check: " followed by the cause.
	Reason string `json:"reason"`
	// Since is when the origin was ejected.
	Since time.Time `json:"since"`
}

// validateEjectedOrigins limits the size of r.EjectedOrigins, which members store in memory and display.
func (r Report) validateEjectedOrigins() error {
	if n := len(r.EjectedOrigins); n > MaxEjectedOrigins {
		return NewError(ErrTooLarge, "ejected_origins", "%d origins are reported; the limit is %d", n, MaxEjectedOrigins)
	}
	for _, o := range r.EjectedOrigins {
		if len(o.Host) > 253 || len(o.Server) > 300 || len(o.Reason) > maxOriginReason {
			return NewError(ErrTooLarge, "ejected_origins", "an ejected origin entry of %d bytes is too large", len(o.Host)+len(o.Server)+len(o.Reason))
		}
	}
	return nil
}

// TruncateOriginReason cuts s to the maximum length of EjectedOrigin.Reason.
func TruncateOriginReason(s string) string { return s[:min(len(s), maxOriginReason)] }
