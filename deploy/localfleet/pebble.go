package localfleet

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/tls/issuance/pebble"
)

// pebbleStartTimeout limits the start of the CA.
const pebbleStartTimeout = 20 * time.Second

// PebbleConfig describes a process that runs the test CA.
type PebbleConfig struct {
	// IP is the address on which the CA listens, at PortACME and PortACMEManagement.
	IP string
	// Dir contains the server certificate, as written by WriteCertificates.
	Dir string
	// Resolver is the address of the DNS server used to validate challenges.
	Resolver string
	// Verbose logs every request.
	Verbose bool
}

// Args returns the arguments that start the CA. The binary must have the subcommand that NewPebbleCommand returns.
func (c PebbleConfig) Args() []string {
	verbose := "--verbose=" + strconv.FormatBool(c.Verbose)
	return []string{"pebble", "--ip", c.IP, "--cert-dir", c.Dir, "--resolver", c.Resolver, verbose}
}

// Directory returns the URL of the ACME directory.
func (c PebbleConfig) Directory() string {
	return "https://" + HostPort(c.IP, PortACME) + pebble.DirectoryPath
}

// CAFile returns the path of the CA that signed the server certificate.
func (c PebbleConfig) CAFile() string { return certsIn(c.Dir).CA }

// NewPebbleCommand returns the hidden subcommand that runs the CA.
func NewPebbleCommand() *cobra.Command {
	var c PebbleConfig
	cmd := &cobra.Command{
		Use: "pebble", Short: "Run the test ACME CA", Args: cobra.NoArgs, Hidden: true,
		Example: "  pebble --ip 127.0.3.3 --cert-dir certs --resolver 127.0.3.1:8053",
		RunE:    func(cmd *cobra.Command, _ []string) error { return c.serve(cmd.Context()) },
	}
	f := cmd.Flags()
	f.StringVar(&c.IP, "ip", "127.0.0.1", "IP address to listen on")
	f.StringVar(&c.Dir, "cert-dir", "", "directory with cert.pem and key.pem")
	f.StringVar(&c.Resolver, "resolver", "", "DNS server for validation")
	f.BoolVar(&c.Verbose, "verbose", false, "log every request")
	return cmd
}

// serve runs the CA until ctx is canceled.
func (c PebbleConfig) serve(ctx context.Context) error {
	certs := certsIn(c.Dir)
	pair, err := tls.LoadX509KeyPair(certs.Cert, certs.Key)
	if err != nil {
		return fmt.Errorf("load server certificate: %w", err)
	}
	o := pebble.Options{Resolver: c.Resolver, HTTPPort: PortHTTP, TLSPort: PortHTTPS}
	if c.Verbose {
		o.Log = os.Stdout
	}
	ca, err := pebble.New(o)
	if err != nil {
		return err
	}
	// Bind in this order, so that the ACME port is open once FetchRoot succeeds.
	acme, err := (&net.ListenConfig{}).Listen(ctx, "tcp", HostPort(c.IP, PortACME))
	if err != nil {
		return fmt.Errorf("start ACME listener: %w", err)
	}
	management, err := (&net.ListenConfig{}).Listen(ctx, "tcp", HostPort(c.IP, PortACMEManagement))
	if err != nil {
		return errors.Join(fmt.Errorf("start management listener: %w", err), acme.Close())
	}
	config := &tls.Config{Certificates: []tls.Certificate{pair}, NextProtos: []string{"h2", "http/1.1"}}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return ServeHTTP(ctx, tls.NewListener(acme, config), ca.ACME) })
	g.Go(func() error { return ServeHTTP(ctx, tls.NewListener(management, config), ca.Management) })
	return g.Wait()
}

// ServeHTTP serves h until ctx is canceled, then gives in-flight requests one second to finish.
func ServeHTTP(ctx context.Context, l net.Listener, h http.Handler) error {
	srv := &http.Server{Handler: h, ReadHeaderTimeout: 10 * time.Second}
	stopped := make(chan error, 1)
	stop := context.AfterFunc(ctx, func() {
		grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		defer cancel()
		if srv.Shutdown(grace) != nil {
			stopped <- srv.Close()
			return
		}
		stopped <- nil
	})
	defer stop()
	if err := srv.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("serve: %w", err)
	}
	return <-stopped
}

// FetchRoot downloads the running CA's issuing root and appends it to rootsFile. The CA has a new root on each start.
func (c PebbleConfig) FetchRoot(ctx context.Context, rootsFile string) error {
	pool, err := LoadPool(c.CAFile())
	if err != nil {
		return err
	}
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: pool}}
	defer transport.CloseIdleConnections()
	url := "https://" + HostPort(c.IP, PortACMEManagement) + pebble.RootPath
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, http.NoBody)
	if err != nil {
		return fmt.Errorf("fetch pebble root: %w", err)
	}
	resp, err := (&http.Client{Transport: transport, Timeout: 2 * time.Second}).Do(req)
	if err != nil {
		return fmt.Errorf("fetch pebble root: %w", err)
	}
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("fetch pebble root: status %s", resp.Status)
	}
	root, err := io.ReadAll(io.LimitReader(resp.Body, 64<<10))
	if err != nil {
		return fmt.Errorf("fetch pebble root: %w", err)
	}
	if block, _ := pem.Decode(root); block == nil {
		return fmt.Errorf("fetch pebble root: response of %d bytes is not PEM", len(root))
	}
	old, err := os.ReadFile(rootsFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read roots: %w", err)
	}
	return WriteFile(rootsFile, slices.Concat(old, root))
}

// Pebble is a running CA process.
type Pebble struct {
	*Process
	PebbleConfig
	// Roots verifies the certificates that Pebble issues. RootsFile contains the same roots as PEM.
	Roots     *x509.CertPool
	RootsFile string
	// HTTP is a client that trusts the ACME server.
	HTTP *http.Client
}

// StartPebble starts the CA on a new loopback address and waits until it responds. The running executable must have the
// subcommand that NewPebbleCommand returns.
func (e *Env) StartPebble(ctx context.Context, resolver *DNSServer) (*Pebble, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("locate executable: %w", err)
	}
	ip, err := e.AllocateIP()
	if err != nil {
		return nil, err
	}
	c := PebbleConfig{IP: ip, Dir: filepath.Join(e.Dir, "pebble-"+ip), Resolver: resolver.Address()}
	if _, err := WriteCertificates(c.Dir, ip); err != nil {
		return nil, err
	}
	serverRoots, err := LoadPool(c.CAFile())
	if err != nil {
		return nil, err
	}
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: serverRoots}, MaxIdleConnsPerHost: 64}
	p := &Pebble{
		PebbleConfig: c, RootsFile: filepath.Join(c.Dir, "roots.pem"),
		HTTP: &http.Client{Timeout: time.Minute, Transport: transport},
	}
	if p.Process, err = e.Start(Command{Name: "ca", Path: self, Args: c.Args()}); err != nil {
		return nil, err
	}
	err = Until(ctx, pebbleStartTimeout, 50*time.Millisecond, func(ctx context.Context) error {
		if err := p.Alive(); err != nil {
			return err
		}
		return c.FetchRoot(ctx, p.RootsFile)
	})
	if err == nil {
		p.Roots, err = LoadPool(p.RootsFile)
	}
	return p, err
}
