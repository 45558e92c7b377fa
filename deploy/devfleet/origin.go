package devfleet

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"

	"github.com/coder/websocket"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
)

// Receipt is the demo origin's response to an upload.
type Receipt struct {
	Bytes  int64  `json:"bytes"`
	SHA256 string `json:"sha256"`
}

// echoLimit is the maximum size in bytes of an echoed body or WebSocket message.
const echoLimit = 1 << 20

// OriginHandler returns the demo origin, which stands in for a customer's server behind the edge. It responds with:
//
//	GET  /…        the host and path, as text
//	POST /echo     the request body
//	POST /upload   the size and SHA-256 of the body (also for PUT)
//	GET  /headers  the request headers, as JSON
//	GET  /ws       a WebSocket echo
func OriginHandler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		w.Header().Set("X-Content-Type-Options", "nosniff")
		_, _ = fmt.Fprintf(w, "origin of %s saw %s %s\n", r.Host, r.Method, r.URL.Path)
	})
	mux.HandleFunc("POST /echo", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/octet-stream")
		_, _ = io.Copy(w, http.MaxBytesReader(w, r.Body, echoLimit))
	})
	mux.HandleFunc("POST /upload", handleUpload)
	mux.HandleFunc("PUT /upload", handleUpload)
	mux.HandleFunc("GET /headers", func(w http.ResponseWriter, r *http.Request) {
		writeJSON(w, http.StatusOK, r.Header)
	})
	mux.HandleFunc("GET /ws", handleWebSocket)
	return mux
}

func handleWebSocket(w http.ResponseWriter, r *http.Request) {
	conn, err := websocket.Accept(w, r, &websocket.AcceptOptions{OriginPatterns: []string{"*"}})
	if err != nil {
		return // Accept has responded
	}
	defer func() { _ = conn.CloseNow() }()
	conn.SetReadLimit(echoLimit)
	for {
		kind, message, err := conn.Read(r.Context())
		if err != nil || conn.Write(r.Context(), kind, message) != nil {
			return
		}
	}
}

func handleUpload(w http.ResponseWriter, r *http.Request) {
	sum := sha256.New()
	n, err := io.Copy(sum, r.Body)
	if err != nil {
		http.Error(w, "incomplete request body", http.StatusBadRequest)
		return
	}
	writeJSON(w, http.StatusOK, Receipt{n, hex.EncodeToString(sum.Sum(nil))})
}

func writeJSON(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(v) // fails only if the client disconnected
}

// RunOrigin serves OriginHandler on addr until ctx is canceled.
func RunOrigin(ctx context.Context, addr string) error {
	var lc net.ListenConfig
	l, err := lc.Listen(ctx, "tcp", addr)
	if err != nil {
		return fmt.Errorf("origin: %w", err)
	}
	return localfleet.ServeHTTP(ctx, l, OriginHandler())
}
