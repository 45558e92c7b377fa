package discovery

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// maxResponse and maxToken limit the size of a Consul response and of the token file, in bytes.
const (
	maxResponse = 16 << 20
	maxToken    = 4 << 10
)

func httpClient(o Options) (*http.Client, error) {
	t := &http.Transport{
		DialContext:         (&net.Dialer{Timeout: 3 * time.Second, KeepAlive: 15 * time.Second}).DialContext,
		TLSHandshakeTimeout: 3 * time.Second, MaxIdleConnsPerHost: 8, IdleConnTimeout: time.Minute,
		MaxResponseHeaderBytes: 64 << 10,
		TLSClientConfig:        &tls.Config{MinVersion: tls.VersionTLS12},
	}
	if o.CAFile != "" {
		pem, err := os.ReadFile(o.CAFile)
		if err != nil {
			return nil, fleet.Invalid("consul.ca_file", "cannot read the file: %v", err)
		}
		t.TLSClientConfig.RootCAs = x509.NewCertPool()
		if !t.TLSClientConfig.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fleet.Invalid("consul.ca_file",
				"%s contains no PEM certificate: use the CA that signed the agent certificates", o.CAFile)
		}
	}
	if o.CertFile != "" {
		if _, err := tls.LoadX509KeyPair(o.CertFile, o.KeyFile); err != nil {
			return nil, fleet.Invalid("consul.cert_file", "cannot load the certificate with key_file: %v", err)
		}
		t.TLSClientConfig.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			cert, err := tls.LoadX509KeyPair(o.CertFile, o.KeyFile) // reload to pick up renewals
			return &cert, err
		}
	}
	return &http.Client{Transport: &transport{next: t, tokenFile: o.TokenFile}, CheckRedirect: func(*http.Request, []*http.Request) error {
		return errors.New("unexpected redirect from Consul: check consul.address")
	}}, nil
}

// transport adds the ACL token to requests and limits the response size.
type transport struct {
	next      http.RoundTripper
	tokenFile string
}

// RoundTrip implements http.RoundTripper.
func (t *transport) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Header.Del("X-Consul-Token") // ignore a token from the environment
	if t.tokenFile != "" {
		token, err := readToken(t.tokenFile)
		if err != nil {
			return nil, err
		}
		r.Header.Set("X-Consul-Token", token)
	}
	res, err := t.next.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	res.Body = &limitedBody{ReadCloser: res.Body, remaining: maxResponse}
	return res, nil
}

func readToken(path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", fleet.Invalid("consul.token_file", "cannot read the file: %v", err)
	}
	defer func() { _ = f.Close() }()
	b, err := io.ReadAll(io.LimitReader(f, maxToken+1))
	if err != nil {
		return "", fleet.Invalid("consul.token_file", "cannot read the file: %v", err)
	}
	token := strings.TrimSpace(string(b))
	if token == "" || len(b) > maxToken || strings.ContainsAny(token, "\r\n") {
		return "", fleet.Invalid("consul.token_file",
			"%s contains no valid ACL token: the file must contain only the token's SecretID", path)
	}
	return token, nil
}

// limitedBody fails on an oversized body instead of silently truncating it.
type limitedBody struct {
	io.ReadCloser
	remaining int64
}

func (l *limitedBody) Read(p []byte) (int, error) {
	n, err := l.ReadCloser.Read(p)
	if l.remaining -= int64(n); l.remaining < 0 {
		return 0, fmt.Errorf("response exceeds %d bytes", int64(maxResponse))
	}
	return n, err
}
