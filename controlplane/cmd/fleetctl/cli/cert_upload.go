package cli

import (
	"bufio"
	"bytes"
	"context"
	"crypto/x509"
	"encoding/asn1"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/term"
	"software.sslmate.com/src/go-pkcs12"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/hostname"
)

const (
	// maxUploadFile is the maximum size of each file of an upload, in bytes.
	maxUploadFile = 256 << 10
	// envCertPassword holds the password of a PKCS #12 file.
	envCertPassword = "FLEETCTL_CERT_PASSWORD"
)

const certUploadLong = `Upload a custom certificate, its intermediates and its private key.

Files may be PEM, DER or PKCS #12 (.pfx, .p12). Certificates may be in any order and in several files. The private key
selects the host's certificate; duplicates and unrelated certificates are ignored. Omit --key if a --cert file contains
the key. Keys must be RSA with at least 2048 bits, or ECDSA with P-256 or P-384. A PEM or DER key must not be encrypted.

The password of a PKCS #12 file is read from --password-file, then from ` + envCertPassword + `, then from a
prompt. The file is decrypted locally, and the password is not sent.

The certificate replaces the host's current one, and no other is ordered until 'fleetctl cert remove'. The key is encrypted
before it is stored and is never shown again. The edge cannot renew the certificate: the host's status warns 30, 14 and 7
days before it expires.`

func (a *app) certUpload() *cobra.Command {
	cmd := &cobra.Command{
		Use: "upload HOST", Short: "Upload a custom certificate, its chain and its private key",
		Args: exactArgs("HOST"), ValidArgsFunction: firstArg(a.completeHosts),
		Long: certUploadLong,
		Example: `  fleetctl cert upload shop.example.com --cert fullchain.pem --key privkey.pem
  fleetctl cert upload shop.example.com --cert shop.crt --cert ca-bundle.crt --key shop.key
  fleetctl cert upload shop.example.com --cert shop.pfx --password-file password.txt`,
	}
	certs := cmd.Flags().StringArray("cert", nil,
		"`file` with certificates and optionally the private key (PEM, DER or PKCS #12); repeatable")
	key := cmd.Flags().String("key", "", "`file` with the private key (PEM or DER), unless a --cert file contains it")
	passwordFile := cmd.Flags().String("password-file", "",
		"`file` whose first line is the password of a PKCS #12 file; - for standard input")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(*certs) == 0 {
			return usagef(cmd, "--cert is required: name the file with the certificate (PEM, DER or PKCS #12)")
		}
		password := func(file string) (string, error) { return a.certPassword(cmd, file, *passwordFile) }
		var in apiv1.CertificateUpload
		for _, file := range *certs {
			text, err := readAsPEM(file, "cert", password)
			if err != nil {
				return err
			}
			in.Certificate += text
		}
		if *key != "" {
			var err error
			if in.Key, err = readAsPEM(*key, "key", password); err != nil {
				return err
			}
		} else if !strings.Contains(in.Certificate, "PRIVATE KEY-----") {
			return usagef(cmd, "no private key in %s: name its file with --key", strings.Join(*certs, ", "))
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		name, err := hostname.Canonical(args[0])
		if err != nil {
			return err
		}
		c, err := s.UploadCertificate(cmd.Context(), s.tenant, name, in, s.record)
		if err != nil {
			return err
		}
		if a.isJSON() {
			return s.printRecorded()
		}
		for _, w := range c.Warnings {
			if err := a.printLine("warning: %s", sanitize(w)); err != nil {
				return err
			}
		}
		return a.printLine(
			"certificate of %s uploaded (generation %d, %s, expires %s); follow its deployment with 'fleetctl cert show %[1]s'",
			c.Host, c.Generation, c.KeyType, a.age(c.NotAfter))
	}
	return cmd
}

// readAsPEM reads a file of certificates or keys and converts it to PEM. It detects the format from the content. It
// calls password only for a password-protected PKCS #12 file.
func readAsPEM(file, flag string, password func(file string) (string, error)) (string, error) {
	text, err := readPEM(file, flag, maxUploadFile)
	if err != nil {
		return "", err
	}
	der := []byte(text)
	if isPKCS12(der) {
		return convertPKCS12(file, flag, der, password)
	}
	if certs, err := x509.ParseCertificates(der); err == nil && len(certs) > 0 {
		return certificatesToPEM(certs...), nil
	}
	if _, err := x509.ParsePKCS8PrivateKey(der); err == nil {
		return toPEM("PRIVATE KEY", der), nil
	}
	if _, err := x509.ParsePKCS1PrivateKey(der); err == nil {
		return toPEM("RSA PRIVATE KEY", der), nil
	}
	if _, err := x509.ParseECPrivateKey(der); err == nil {
		return toPEM("EC PRIVATE KEY", der), nil
	}
	switch {
	case strings.Contains(text, "-----BEGIN "):
		return text, nil
	case bytes.Contains(der[:min(len(der), 32)], []byte(oidSignedData)):
		return "", fleet.Invalid(flag,
			"%s is a PKCS #7 file: convert it with 'openssl pkcs7 -inform DER -print_certs -in %[1]s -out chain.pem'", file)
	}
	return "", fleet.Invalid(flag, "%s contains no certificate or unencrypted key: use a PEM, DER or PKCS #12 file", file)
}

// oidSignedData is the DER encoding of 1.2.840.113549.1.7.2, the content type of a .p7b file (RFC 2315 section 14).
const oidSignedData = "\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x02"

// isPKCS12 reports whether b starts like a PFX: a SEQUENCE whose first element is version 3 (RFC 7292 section 4). It also
// recognizes files that are truncated or use BER, so that they get a specific error.
func isPKCS12(b []byte) bool {
	if len(b) < 2 || b[0] != 0x30 || b[1] < 0x80 {
		return false
	}
	header := 2 + int(b[1]&0x7f)
	return len(b) > header && bytes.HasPrefix(b[header:], []byte{asn1.TagInteger, 1, 3})
}

// convertPKCS12 decrypts a PKCS #12 file and returns its certificates and key as PEM.
func convertPKCS12(file, flag string, der []byte, password func(file string) (string, error)) (string, error) {
	key, cert, others, err := pkcs12.DecodeChain(der, "")
	if errors.Is(err, pkcs12.ErrIncorrectPassword) {
		var secret string
		if secret, err = password(file); err != nil {
			return "", err
		}
		key, cert, others, err = pkcs12.DecodeChain(der, secret)
	}
	if errors.Is(err, pkcs12.ErrIncorrectPassword) {
		return "", fleet.Invalid(flag, "incorrect password for %s: check it and try again", file)
	}
	var keyDER []byte
	if err == nil {
		keyDER, err = x509.MarshalPKCS8PrivateKey(key)
	}
	if err != nil {
		return "", fleet.Invalid(flag,
			"cannot read the PKCS #12 file %s (%v): export it again with its private key, or convert it with "+
				"'openssl pkcs12 -legacy -nodes -in %[1]s -out combined.pem'", file, err)
	}
	return certificatesToPEM(cert) + certificatesToPEM(others...) + toPEM("PRIVATE KEY", keyDER), nil
}

func toPEM(kind string, der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
}

func certificatesToPEM(certs ...*x509.Certificate) string {
	var b strings.Builder
	for _, c := range certs {
		b.WriteString(toPEM("CERTIFICATE", c.Raw))
	}
	return b.String()
}

// certPassword returns the password of a PKCS #12 file. No flag takes the password itself, because other users of the
// machine can read command lines.
func (a *app) certPassword(cmd *cobra.Command, file, passwordFile string) (string, error) {
	if passwordFile != "" {
		return a.readFirstLine(passwordFile)
	}
	if password := a.Getenv(envCertPassword); password != "" {
		return password, nil
	}
	tty, ok := a.In.(*os.File)
	if !ok || !isTerminal(tty) {
		return "", usagef(cmd, "%s is a password-protected PKCS #12 file: use --password-file or set %s", file,
			envCertPassword)
	}
	fd := int(tty.Fd())
	state, err := term.MakeRaw(fd)
	if err != nil {
		return "", fmt.Errorf("read password: %w", err)
	}
	defer func() { _ = term.Restore(fd, state) }()
	// In raw mode, Ctrl-C ends the read instead of raising a signal, so the terminal is always restored.
	password, err := term.NewTerminal(tty, "").ReadPassword("Password for " + sanitize(file) + ": ")
	if errors.Is(err, io.EOF) {
		return "", context.Canceled
	}
	if err != nil && !errors.Is(err, term.ErrPasteIndicator) {
		return "", fmt.Errorf("read password: %w", err)
	}
	return password, nil
}

// readFirstLine returns the first line of a file, or of standard input for "-".
func (a *app) readFirstLine(file string) (string, error) {
	in := a.In
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return "", fleet.Invalid("password-file", "read password: %v", err)
		}
		defer func() { _ = f.Close() }()
		in = f
	}
	lines := bufio.NewScanner(in)
	if !lines.Scan() && lines.Err() != nil {
		return "", fleet.Invalid("password-file", "read password: %v", lines.Err())
	}
	return lines.Text(), nil
}
