package proxy

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"strings"
)

// statusClientGone is recorded when the client cancels a request before the response. It is never sent.
const statusClientGone = 499

// pageMessages are the messages of the edge's error pages. They reveal nothing about origins, rules or the edge.
var pageMessages = map[int]string{
	http.StatusBadRequest:            "The request is malformed.",
	http.StatusForbidden:             "The request was blocked.",
	http.StatusMethodNotAllowed:      "The method is not allowed.",
	http.StatusRequestTimeout:        "The request took too long to arrive.",
	http.StatusRequestEntityTooLarge: "The request is too large.",
	http.StatusUnsupportedMediaType:  "The compression of the request is not supported.",
	http.StatusTooManyRequests:       "Too many requests. Try again later.",
	http.StatusMisdirectedRequest:    "This server does not serve the requested host on this connection.",
	http.StatusInternalServerError:   "The request could not be processed.",
	http.StatusBadGateway:            "The server behind this site cannot be reached.",
	http.StatusServiceUnavailable:    "Too many requests are in progress. Try again shortly.",
	http.StatusGatewayTimeout:        "The server behind this site did not respond in time.",
	http.StatusLoopDetected:          "A forwarding loop was detected.",
}

// pageMessage returns the message for a status.
func pageMessage(status int) string { return cmp.Or(pageMessages[status], "The request was rejected.") }

// writePage sends one of the edge's own responses, replacing any headers that were set. For a gRPC call it has no body
// and carries the gRPC status in its headers.
func writePage(w http.ResponseWriter, r *http.Request, status int, id string, extraHeaders ...[2]string) {
	contentType, content := renderPage(status, id, r.Header.Get("Accept"))
	h := w.Header()
	clear(h)
	if isGRPC(r) {
		contentType, content = "application/grpc", ""
		setGRPCStatus(h, "", status, id)
	}
	h.Set("Content-Type", contentType)
	h.Set("Content-Length", strconv.Itoa(len(content)))
	h.Set("Cache-Control", "no-store")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("X-Request-Id", id)
	if status == http.StatusServiceUnavailable || status == http.StatusTooManyRequests {
		h.Set("Retry-After", "1")
	}
	for _, header := range extraHeaders {
		h.Set(header[0], header[1])
	}
	w.WriteHeader(status)
	_, _ = w.Write([]byte(content)) // fails only if the client is gone
}

// renderPage returns JSON if the client accepts it, HTML for a blocked request, and plain text otherwise.
func renderPage(status int, id, accept string) (contentType, content string) {
	message, title := pageMessage(status), http.StatusText(status)
	switch {
	case strings.Contains(accept, "json") && !strings.Contains(accept, "text/html"):
		b, err := json.Marshal(struct {
			Status    int    `json:"status"`
			Message   string `json:"message"`
			RequestID string `json:"request_id"`
		}{status, message, id})
		if err != nil {
			panic(err) // two strings and a number always encode
		}
		return "application/json", string(b) + "\n"
	case status == http.StatusForbidden:
		return "text/html; charset=utf-8", fmt.Sprintf("<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><title>%d %s</title></head>\n"+
			"<body><h1>%s</h1><p>Request ID: <code>%s</code></p></body></html>\n", status, title, message, id)
	}
	return "text/plain; charset=utf-8", fmt.Sprintf("%d %s\n%s\nRequest ID: %s\n", status, title, message, id)
}
