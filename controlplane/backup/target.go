package backup

import (
	"context"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/snapshot"
)

// Target stores scheduled backups. Names contain no slashes. All methods return when their context ends.
type Target interface {
	// Put atomically stores size bytes under name.
	Put(ctx context.Context, name string, r io.Reader, size int64) error
	// List returns the names of all stored objects.
	List(ctx context.Context) ([]string, error)
	// Get opens an object, which the caller must close. A missing object may only be reported by the first read.
	Get(ctx context.Context, name string) (io.ReadCloser, error)
	// Delete removes an object. It succeeds if the object does not exist.
	Delete(ctx context.Context, name string) error
}

// Location describes where backups are stored.
type Location struct {
	// Destination is file:///directory, s3://bucket/prefix, or the https URL of an S3-compatible service with bucket
	// and prefix.
	Destination string
	// Region is the region of the bucket.
	Region string
	// CredentialsFile contains the access key ID and the secret key on separate lines. It is reread for every request.
	CredentialsFile string
	// CAFile contains the PEM roots used to verify the service. If empty, the system roots are used.
	CAFile string
}

// Validate checks the location without performing I/O.
func (l Location) Validate() error {
	_, err := l.url()
	return err
}

func (l Location) url() (*url.URL, error) {
	u, err := url.Parse(l.Destination)
	switch {
	case err != nil:
		return nil, fleet.Invalid("backup.destination",
			"%.200q is not a URL such as file:///var/backups/edgefleet or s3://bucket/prefix", l.Destination)
	case u.User != nil || u.RawQuery != "" || u.Fragment != "":
		return nil, fleet.Invalid("backup.destination",
			"backup.destination must not contain credentials, a query or a fragment: put keys in backup.credentials_file")
	case u.Scheme == "file" && u.Host == "" && filepath.IsAbs(u.Path) && u.Path != "/":
		return u, nil
	case u.Scheme == "s3" && u.Host != "", u.Scheme == "https" && strings.Trim(u.Path, "/") != "":
		if l.CredentialsFile == "" {
			return nil, fleet.Invalid("backup.credentials_file",
				"backup.credentials_file is not set: it must contain the access key ID and the secret key for %s "+
					"on separate lines", u.Host)
		}
		if u.Scheme == "s3" && l.Region == "" {
			return nil, fleet.Invalid("backup.region",
				"backup.region is not set: s3://%s requires the region of the bucket", u.Host)
		}
		return u, nil
	}
	return nil, fleet.Invalid("backup.destination",
		"%.200q is neither file:///directory, s3://bucket/prefix nor https://service/bucket/prefix", l.Destination)
}

// Open returns the Target for the location. It neither contacts the service nor reads the credentials, so a member can
// start without them.
func (l Location) Open() (Target, error) {
	u, err := l.url()
	if err != nil {
		return nil, err
	}
	if u.Scheme == "file" {
		return Directory(filepath.Clean(u.Path)), nil
	}
	transport, err := l.transport()
	if err != nil {
		return nil, err
	}
	endpoint, bucket := u.Host, strings.Trim(u.Path, "/")
	if u.Scheme == "s3" {
		endpoint, bucket = "s3."+l.Region+".amazonaws.com", path.Join(u.Host, bucket)
	}
	name, prefix, _ := strings.Cut(bucket, "/")
	c, err := minio.New(endpoint, &minio.Options{
		Creds: credentials.New(l), Secure: true, Region: l.Region, Transport: transport, MaxRetries: requestAttempts,
	})
	if err != nil {
		return nil, fleet.Invalid("backup.destination", "%s: %v", l.Destination, err)
	}
	return bucketTarget{c, name, prefix}, nil
}

// requestAttempts is the number of attempts per S3 request. Loop retries at a higher level.
const requestAttempts = 2

// transport returns an HTTP transport that trusts the roots in CAFile.
func (l Location) transport() (http.RoundTripper, error) {
	t, err := minio.DefaultTransport(true)
	if err != nil || l.CAFile == "" {
		return t, err
	}
	pem, err := os.ReadFile(l.CAFile)
	if err != nil {
		return nil, fleet.Invalid("backup.ca_file", "%v", err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(pem) {
		return nil, fleet.Invalid("backup.ca_file", "%s contains no PEM certificate", l.CAFile)
	}
	t.TLSClientConfig.RootCAs = roots
	return t, nil
}

// maxCredentials limits the size of the credentials file in bytes.
const maxCredentials = 4 << 10

// Retrieve implements credentials.Provider. It rereads the file so that new keys take effect without a restart.
func (l Location) Retrieve() (credentials.Value, error) {
	var v credentials.Value
	f, err := os.Open(l.CredentialsFile)
	if err != nil {
		return v, fleet.Invalid("backup.credentials_file", "%v", err)
	}
	defer func() { _ = f.Close() }() // read-only file
	b, err := io.ReadAll(io.LimitReader(f, maxCredentials))
	if err != nil {
		return v, fleet.Invalid("backup.credentials_file", "%v", err)
	}
	words := strings.Fields(string(b))
	if len(words) != 2 {
		// Do not include the file's content in the error.
		return v, fleet.Invalid("backup.credentials_file",
			"%s must contain two lines: the access key ID and the secret key", l.CredentialsFile)
	}
	return credentials.Value{AccessKeyID: words[0], SecretAccessKey: words[1], SignerType: credentials.SignatureV4}, nil
}

// RetrieveWithCredContext implements credentials.Provider.
func (l Location) RetrieveWithCredContext(*credentials.CredContext) (credentials.Value, error) {
	return l.Retrieve()
}

// IsExpired implements credentials.Provider.
func (Location) IsExpired() bool { return true }

// bucketTarget stores backups under a prefix in an S3-compatible bucket.
type bucketTarget struct {
	c            *minio.Client
	name, prefix string
}

func (b bucketTarget) key(name string) string { return path.Join(b.prefix, path.Base(name)) }

// Put implements Target. It uses a single request so that a partial backup is never visible.
func (b bucketTarget) Put(ctx context.Context, name string, r io.Reader, size int64) error {
	_, err := b.c.PutObject(ctx, b.name, b.key(name), r, size, minio.PutObjectOptions{
		// the service rejects data corrupted in transit
		ContentType: snapshot.MediaType, DisableMultipart: true, SendContentMd5: true,
	})
	return b.wrapError("write", name, err)
}

// List implements Target.
func (b bucketTarget) List(ctx context.Context) ([]string, error) {
	prefix := b.prefix
	if prefix != "" {
		prefix += "/"
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // stops the listing on early return
	var names []string
	for o := range b.c.ListObjects(ctx, b.name, minio.ListObjectsOptions{Prefix: prefix}) {
		if o.Err != nil {
			return nil, b.wrapError("list", "", o.Err)
		}
		names = append(names, path.Base(o.Key))
	}
	slices.Sort(names)
	return names, nil
}

// Get implements Target.
func (b bucketTarget) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	o, err := b.c.GetObject(ctx, b.name, b.key(name), minio.GetObjectOptions{})
	if err != nil {
		return nil, b.wrapError("read", name, err)
	}
	return o, nil
}

// Delete implements Target.
func (b bucketTarget) Delete(ctx context.Context, name string) error {
	return b.wrapError("delete", name, b.c.RemoveObject(ctx, b.name, b.key(name), minio.RemoveObjectOptions{}))
}

// wrapError adds the operation and bucket to err. Service errors contain no secrets.
func (b bucketTarget) wrapError(verb, name string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w: %s backup %s in bucket %s: %w", fleet.ErrUnavailable, verb, name, b.name, err)
}
