package clients_test

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"net/http/cgi"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

// git 2.39 pushes and clones over smart HTTP (gitprotocol-http). It streams a push that exceeds http.postBuffer (1 MiB)
// without a Content-Length, and compresses a fetch request of more than 1 KiB with gzip.
func TestGit_PushAndClone(t *testing.T) {
	git := testenv.Peer(t, "git")
	t.Parallel()
	e := useFleet(t)
	server := newShell(t)
	server.run(git, "init", "--bare", "--initial-branch=main", "shop.git")
	backend := &cgi.Handler{Path: git, Args: []string{"http-backend"}, Env: []string{
		"GIT_PROJECT_ROOT=" + server.dir, "GIT_HTTP_EXPORT_ALL=1", "REMOTE_USER=alice",
	}}
	var chunked, compressed atomic.Int32
	url := "https://" + e.addHost(t, serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Content-Encoding") == "gzip" {
			compressed.Add(1)
		}
		if r.ContentLength < 0 { // net/http/cgi needs the length
			chunked.Add(1)
			body, err := io.ReadAll(r.Body)
			if err != nil {
				t.Errorf("read chunked body: %v", err)
			}
			r.Body, r.ContentLength, r.TransferEncoding = io.NopCloser(bytes.NewReader(body)), int64(len(body)), nil
		}
		backend.ServeHTTP(w, r)
	}))) + "/shop.git"

	for i, version := range []string{"HTTP/2", "HTTP/1.1"} {
		t.Run(version, func(t *testing.T) {
			chunked.Store(0)
			compressed.Store(0)
			sh := e.clientShell(t)
			sh.write(".gitconfig", []byte("[user]\nname = Test\nemail = test@example.com\n"))
			if version != "HTTP/2" { // the default
				sh.run(git, "config", "--global", "http.version", version)
			}
			sh.run(git, "clone", url, "work")
			sh.run(git, "-C", "work", "checkout", "-B", "main")
			sh.write("work/large.bin", noise((i+1)*3<<20))
			sh.run(git, "-C", "work", "add", ".")
			sh.run(git, "-C", "work", "commit", "-m", "Add a large file")
			for n := range 40 {
				sh.run(git, "-C", "work", "commit", "--allow-empty", "-m", fmt.Sprint("Change ", n))
				sh.run(git, "-C", "work", "branch", fmt.Sprintf("topic-%d-%d", i, n))
			}
			sh.run(git, "-C", "work", "push", "--all", "origin")
			sh.run(git, "clone", "--mirror", url, "copy")
			sh.run(git, "-C", "copy", "fsck", "--strict")

			cloned := sh.run(git, "-C", "copy", "show-ref", "--heads")
			for ref := range strings.Lines(sh.run(git, "-C", "work", "show-ref", "--heads")) {
				if !strings.Contains(cloned, ref) {
					t.Errorf("the clone lacks %q", ref)
				}
			}
			if chunked.Load() == 0 || compressed.Load() == 0 {
				t.Errorf("origin received %d chunked and %d compressed requests, want at least one of each",
					chunked.Load(), compressed.Load())
			}
		})
	}
}
