#!/usr/bin/env bash
# Go 1.26.8, net/http.
#
# A 304 response may carry the Content-Length of the cached content (RFC 9110 section 8.6, RFC 9113 section 8.1.1).
# Over HTTP/2, Go's client reports its absent body as truncated. Over HTTP/1.1 the same handler works, so a reverse proxy
# aborts such responses only for HTTP/2 origins.
#
# Output seen:
#   HTTP/1.1 304 <nil>
#   HTTP/2.0 304 unexpected EOF
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
cat >main.go <<'GO'
package main

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
)

func main() {
	for _, http2 := range []bool{false, true} {
		s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Length", "12")
			w.WriteHeader(http.StatusNotModified)
		}))
		s.EnableHTTP2 = http2
		s.StartTLS()
		res, err := s.Client().Get(s.URL)
		if err != nil {
			panic(err)
		}
		_, err = io.ReadAll(res.Body)
		fmt.Println(res.Proto, res.StatusCode, err)
		s.Close()
	}
}
GO
GOTOOLCHAIN=go1.26.8 go run main.go | diff - <(printf '%s\n' 'HTTP/1.1 304 <nil>' 'HTTP/2.0 304 unexpected EOF')
