package clients_test

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

// fleetctl cert upload accepts certificates and keys in the forms that OpenSSL 3 writes. Its default PKCS #12 encryption
// is AES with PBKDF2; -legacy selects RC2 and 3DES, the default of OpenSSL 1.1.
func TestCertUpload_OpenSSL(t *testing.T) {
	openssl := testenv.Peer(t, "openssl")
	t.Parallel()
	e := useFleet(t)
	host := e.addHost(t, e.Origin)
	sh := e.tenantShell(t)
	ssl := func(args string) { sh.run(openssl, strings.Fields(args)...) }
	const newCert = "req -x509 -days 30 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 "
	ssl(newCert + "-subj /CN=root -keyout root.key -out root.pem")
	ssl(newCert + "-subj /CN=unrelated -keyout unrelated.key -out unrelated.pem")
	ssl(newCert + "-subj /CN=intermediate -CA root.pem -CAkey root.key -keyout ca.key -out ca.pem")
	ssl("req -x509 -days 30 -nodes -newkey rsa:2048 -subj /CN=leaf -CA ca.pem -CAkey ca.key -keyout leaf.key -out leaf.pem " +
		"-addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:" + host)
	sh.write("others.pem", slices.Concat(sh.read("root.pem"), sh.read("unrelated.pem"), sh.read("ca.pem"), sh.read("ca.pem")))
	sh.write("password", []byte("pass wörd\n"))
	const export = "pkcs12 -export -in leaf.pem -inkey leaf.key -certfile others.pem "
	ssl(export + "-out modern.pfx -passout file:password")
	ssl(export + "-out legacy.pfx -passout file:password -legacy")
	ssl(export + "-out modern-empty.pfx -passout pass:")
	ssl(export + "-out legacy-empty.pfx -passout pass: -legacy")
	ssl(export + "-out plain.pfx -passout pass: -keypbe NONE -certpbe NONE -nomac")
	ssl("pkcs12 -export -in leaf.pem -nokeys -out keyless.pfx -passout pass:")
	ssl("pkcs12 -in modern.pfx -passin file:password -nodes -out combined.pem")
	ssl("x509 -in leaf.pem -outform DER -out leaf.der")
	ssl("x509 -in ca.pem -outform DER -out ca.der")
	ssl("pkey -in leaf.key -outform DER -out key.der")
	ssl("pkey -in leaf.key -aes256 -passout file:password -out encrypted.key")
	ssl("crl2pkcs7 -nocrl -certfile leaf.pem -outform DER -out chain.p7b")
	upload := func(flags string) (string, error) {
		return sh.try(fleetctl(), append([]string{"cert", "upload", host, "-o", "json"}, strings.Fields(flags)...)...)
	}

	for flags, want := range map[string]string{
		"--cert modern.pfx":                          "password-protected PKCS #12 file: use --password-file",
		"--cert legacy.pfx --password-file leaf.pem": "incorrect password",
		"--cert keyless.pfx":                         "private key missing",
		"--cert chain.p7b --key leaf.key":            "openssl pkcs7",
		"--cert leaf.pem --key encrypted.key":        "is encrypted",
		"--cert leaf.pem --key leaf.key":             "chain is incomplete",
	} {
		if _, err := upload(flags); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want an error with %q", flags, err, want)
		}
	}
	for _, flags := range []string{
		"--cert modern.pfx --password-file password", "--cert legacy.pfx --password-file password",
		"--cert modern-empty.pfx", "--cert legacy-empty.pfx", "--cert plain.pfx",
		"--cert combined.pem", "--cert combined.pem --key combined.pem",
		"--cert others.pem --cert leaf.pem --key leaf.key", "--cert ca.der --cert leaf.der --key key.der",
	} {
		out, err := upload(flags)
		if err != nil {
			t.Error(err)
			continue
		}
		var stored apiv1.CertificateView
		must(t, json.Unmarshal([]byte(out), &stored))
		if want := string(sh.read("leaf.pem")) + string(sh.read("ca.pem")); stored.Chain != want {
			t.Errorf("%s: got chain\n%swant\n%s", flags, stored.Chain, want)
		}
	}

	dialer := tls.Dialer{Config: &tls.Config{ServerName: host, RootCAs: x509.NewCertPool(), MinVersion: tls.VersionTLS12}}
	dialer.Config.RootCAs.AppendCertsFromPEM(sh.read("root.pem"))
	for ctx := callContext(t); ; time.Sleep(50 * time.Millisecond) {
		conn, err := dialer.DialContext(ctx, "tcp", e.address)
		if err == nil {
			must(t, conn.Close())
			return
		}
		if ctx.Err() != nil {
			t.Fatalf("the node does not serve the uploaded chain: %v", err)
		}
	}
}
