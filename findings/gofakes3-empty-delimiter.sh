#!/bin/sh
# github.com/rclone/gofakes3 v0.0.4 with its s3mem backend lists no objects when a ListObjects request has an empty
# delimiter parameter. rclone 1.60 sends "?delimiter=&prefix=" for a recursive listing, so the bucket appears empty.
#
# Output seen, for a bucket with the one key "a/b.txt":
#   "prefix=": 1 objects
#   "delimiter=&prefix=": 0 objects
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
cat > main.go <<'GO'
package main

import (
	"fmt"
	"net/http/httptest"
	"strings"

	"github.com/rclone/gofakes3"
	"github.com/rclone/gofakes3/s3mem"
)

func main() {
	server := gofakes3.New(s3mem.New()).Server()
	do := func(method, target, body string) string {
		w, r := httptest.NewRecorder(), httptest.NewRequest(method, target, strings.NewReader(body))
		r.Header.Set("Content-Length", fmt.Sprint(len(body)))
		if server.ServeHTTP(w, r); w.Code != 200 {
			panic(w.Body.String())
		}
		return w.Body.String()
	}
	do("PUT", "/files", "")
	do("PUT", "/files/a/b.txt", "hello")
	for _, query := range []string{"prefix=", "delimiter=&prefix="} {
		fmt.Printf("%q: %d objects\n", query, strings.Count(do("GET", "/files?"+query, ""), "<Key>"))
	}
}
GO
go mod init finding 2>/dev/null
go get github.com/rclone/gofakes3@v0.0.4 github.com/rclone/gofakes3/s3mem@v0.0.4
go run . | tee got
printf '%s\n' '"prefix=": 1 objects' '"delimiter=&prefix=": 0 objects' | diff - got
