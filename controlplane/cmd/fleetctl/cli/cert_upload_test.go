package cli_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"software.sslmate.com/src/go-pkcs12"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/cmd/fleetctl/cli"
	"github.com/edgefleet/edgefleet/fleet"
)

const pfxPassword = " correct horse "

// newPFX writes a password-protected PKCS #12 file, and starts an API that accepts only its content, as PEM.
func newPFX(t *testing.T) (file string, api *fakeAPI) {
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	check(err)
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	check(err)
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{}, &x509.Certificate{}, key.Public(), key)
	check(err)
	cert, err := x509.ParseCertificate(der)
	check(err)
	pfx, err := pkcs12.Modern2023.Encode(key, cert, nil, pfxPassword)
	check(err)
	file = filepath.Join(t.TempDir(), "shop.pfx")
	check(errors.Join(os.WriteFile(file, pfx, 0o600), os.WriteFile(file+".cut", pfx[:len(pfx)/2], 0o600)))
	body, err := json.Marshal(apiv1.CertificateUpload{
		Certificate: string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})) +
			string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})),
	})
	check(err)
	return file, startAPI(t, "> POST /v1/tenants/acme/hosts/shop.example.com/certificate\n= "+string(body)+"\n< 200\n{}\n")
}

func TestCertUpload_PKCS12(t *testing.T) {
	file, api := newPFX(t)
	ca := filepath.Join(t.TempDir(), "api-ca.crt")
	if err := os.WriteFile(ca, api.ca(), 0o600); err != nil {
		t.Fatal(err)
	}
	for name, tc := range map[string]struct {
		flags            []string
		env, stdin, want string
	}{
		"password from the environment": {flags: []string{"--cert", file}, env: pfxPassword, want: "uploaded (generation"},
		"password from standard input": {
			flags: []string{"--cert", file, "--password-file", "-"}, env: "ignored", stdin: pfxPassword + "\r\n",
			want: "uploaded (generation",
		},
		"no password": {
			flags: []string{"--cert", file}, want: "use --password-file or set FLEETCTL_CERT_PASSWORD",
		},
		"wrong password": {flags: []string{"--cert", file}, env: "wrong", want: "incorrect password"},
		"missing password file": {
			flags: []string{"--cert", file, "--password-file", file + ".none"}, want: "no such file",
		},
		"truncated file": {flags: []string{"--cert", file + ".cut"}, want: "cannot read the PKCS #12 file"},
		"unknown format": {flags: []string{"--cert", "cli_test.go"}, want: "use a PEM, DER or PKCS #12 file"},
	} {
		t.Run(name, func(t *testing.T) {
			env := map[string]string{
				"HOME": t.TempDir(), "FLEETCTL_TOKEN": goodToken, "FLEETCTL_TENANT": "acme", "FLEETCTL_CERT_PASSWORD": tc.env,
				"FLEETCTL_ADDR": api.Listener.Addr().String(), "FLEETCTL_CACERT": ca,
			}
			var out strings.Builder
			cli.Run(t.Context(), cli.Options{
				Args: append([]string{"cert", "upload", "shop.example.com"}, tc.flags...),
				In:   strings.NewReader(tc.stdin), Out: &out, Err: &out,
				Getenv: func(k string) string { return env[k] }, Now: noon,
			})
			if !strings.Contains(out.String(), tc.want) {
				t.Errorf("got %q, want %q", out.String(), tc.want)
			}
		})
	}
}

func TestCertUpload_PromptsWithoutEcho(t *testing.T) {
	file, api := newPFX(t)
	screen, tty := terminal(t)
	code := make(chan int, 1)
	go func() {
		code <- runOnTerminal(t.Context(), t, api, tty, "cert", "upload", "shop.example.com", "--tenant",
			"acme", "--cert", file)
	}()
	await(t, screen, "Password for ")
	if _, err := screen.WriteString(pfxPassword + "\r"); err != nil {
		t.Fatal(err)
	}
	if got := <-code; got != fleet.ExitOK {
		t.Fatalf("exit code = %d, want 0", got)
	}
	if shown := await(t, screen, "uploaded (generation"); strings.Contains(shown, "horse") {
		t.Errorf("the terminal shows the password: %q", shown)
	}
}
