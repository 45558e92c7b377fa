package clients_test

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/http"
	"path"
	"strings"
	"testing"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/rclone/gofakes3"
	"github.com/rclone/gofakes3/s3mem"
	"golang.org/x/net/webdav"

	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

// specialNames are valid file names that a proxy might re-encode, reject or take for an attack.
var specialNames = []string{
	"growth-5%10y.pdf", "100%.txt", "%2e%2e", "a%2fb", "with space.txt", "plus+and&equals=.txt", "hash#query?.txt",
	"semi;colon", "tab\there", `back\slash`, `quote'"<x>|`, "日本語/résumé.txt", "..hidden", ".gitignore", "db.sql",
	"a/b/c/package.json",
}

// roundTrip uploads files to remote with rclone, and then renames, lists, downloads and deletes them.
func roundTrip(t *testing.T, sh shell, rclone, remote string) {
	t.Helper()
	files := map[string][]byte{"large.bin": noise(6 << 20)}
	for _, name := range specialNames {
		files[name] = []byte("content of " + name)
	}
	for name, content := range files {
		sh.write(path.Join("up", name), content)
	}
	sh.run(rclone, "copy", "up", remote)
	sh.run(rclone, "moveto", remote+"/100%.txt", remote+"/moved 50%25.txt")
	files["moved 50%25.txt"] = files["100%.txt"]
	delete(files, "100%.txt")
	if listed := sh.run(rclone, "lsf", "--recursive", "--files-only", remote); strings.Count(listed, "\n") != len(files) {
		t.Errorf("got listing\n%swant %d files", listed, len(files))
	}
	sh.run(rclone, "copy", remote, "down")
	for name, want := range files {
		if got := sh.read(path.Join("down", name)); !bytes.Equal(got, want) {
			t.Errorf("%q: downloaded %d bytes that differ from the %d uploaded", name, len(got), len(want))
		}
	}
	if got, want := sh.run(rclone, "cat", "--offset", "1000", "--count", "16", remote+"/large.bin"),
		files["large.bin"][1000:1016]; got != string(want) {
		t.Errorf("range: got %x, want %x", got, want)
	}
	sh.run(rclone, "delete", remote)
	if listed := sh.run(rclone, "lsf", "--recursive", "--files-only", remote); listed != "" {
		t.Errorf("got listing %q after delete, want none", listed)
	}
}

// rclone 1.60 uses PROPFIND, MKCOL, PUT, MOVE and DELETE (RFC 4918).
func TestRclone_WebDAV(t *testing.T) {
	rclone := testenv.Peer(t, "rclone")
	t.Parallel()
	e := useFleet(t)
	host := e.addHost(t, serve(t, &webdav.Handler{FileSystem: webdav.NewMemFS(), LockSystem: webdav.NewMemLS()}))
	roundTrip(t, e.clientShell(t, "RCLONE_WEBDAV_URL=https://"+host), rclone, ":webdav:files")
}

const accessKey, secretKey = "test-access-key", "test-secret-key"

// s3Backend corrects gofakes3 0.0.4, which lists no objects for the empty delimiter that rclone sends.
type s3Backend struct{ *s3mem.Backend }

func (b s3Backend) ListBucket(
	ctx context.Context, name string, prefix *gofakes3.Prefix, page gofakes3.ListBucketPage,
) (*gofakes3.ObjectList, error) {
	if prefix != nil && prefix.Delimiter == "" {
		prefix.HasDelimiter = false
	}
	return b.Backend.ListBucket(ctx, name, prefix, page)
}

// s3Origin starts an S3 server with one bucket, "files". It verifies Signature Version 4, which covers the method, path,
// query, Host and other headers.
func s3Origin(t *testing.T) string {
	t.Helper()
	backend := s3Backend{s3mem.New()}
	must(t, backend.CreateBucket(t.Context(), "files"))
	return serve(t, gofakes3.New(backend, gofakes3.WithV4Auth(map[string]string{accessKey: secretKey})).Server())
}

// rclone 1.60 signs every request, and uploads large files in parts.
func TestRclone_S3(t *testing.T) {
	rclone := testenv.Peer(t, "rclone")
	t.Parallel()
	e := useFleet(t)
	sh := e.clientShell(t, "RCLONE_S3_PROVIDER=Other", "RCLONE_S3_ENDPOINT=https://"+e.addHost(t, s3Origin(t)),
		"RCLONE_S3_ACCESS_KEY_ID="+accessKey, "RCLONE_S3_SECRET_ACCESS_KEY="+secretKey)
	roundTrip(t, sh, rclone, ":s3:files")

	sh.run(rclone, "copyto", "--s3-upload-cutoff", "5M", "up/large.bin", ":s3:files/multipart.bin")
	if got := sh.run(rclone, "cat", ":s3:files/multipart.bin"); got != string(sh.read("up/large.bin")) {
		t.Errorf("multipart upload: downloaded %d bytes that differ from the upload", len(got))
	}
	if _, err := sh.try(rclone, "lsf", "--s3-secret-access-key", "wrong",
		":s3:files"); !strings.Contains(fmt.Sprint(err), "SignatureDoesNotMatch") {
		t.Errorf("with a wrong key: got %v, want SignatureDoesNotMatch", err)
	}
}

// S3 keys may contain dot segments and control characters, which rclone replaces but minio-go sends as they are. Their
// signature is valid only if the host preserves the path.
func TestS3_PreservePath(t *testing.T) {
	t.Parallel()
	e := useFleet(t)
	host := e.addHost(t, s3Origin(t), "--preserve-path", "--max-body-size", "1KiB")
	transport := &http.Transport{TLSClientConfig: e.tlsConfig(t, host)}
	t.Cleanup(transport.CloseIdleConnections)
	transport.DialContext = func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, e.address)
	}
	s3, err := minio.New(host, &minio.Options{
		Creds: credentials.NewStaticV4(accessKey, secretKey, ""), Secure: true, Region: "us-east-1", Transport: transport,
	})
	must(t, err)
	for _, key := range []string{"a/./c", "a/../c", "a//c", "tab\there", "growth-5%10y.pdf"} {
		if _, err := s3.PutObject(t.Context(), "files", key, strings.NewReader(key), int64(len(key)),
			minio.PutObjectOptions{}); err != nil {
			t.Errorf("put %q: %v", key, err)
		}
	}
	_, err = s3.PutObject(t.Context(), "files", "large", bytes.NewReader(noise(1025)), 1025, minio.PutObjectOptions{})
	if got := minio.ToErrorResponse(err).StatusCode; got != http.StatusRequestEntityTooLarge {
		t.Errorf("put over the host's body size: status = %d (%v), want 413", got, err)
	}
}
