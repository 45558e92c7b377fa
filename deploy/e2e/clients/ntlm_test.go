package clients_test

import (
	"context"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

// ntlmConn is the authentication state of one connection to the origin.
type ntlmConn struct {
	challenged bool
	user       string
}

type ntlmConnKey struct{}

// ntlmChallenge is a CHALLENGE_MESSAGE (MS-NLMP section 2.2.1.2) with an empty target name, the flags NEGOTIATE_OEM and
// NEGOTIATE_NTLM, and a fixed nonce.
const ntlmChallenge = "NTLMSSP\x00\x02\x00\x00\x00" + "\x00\x00\x00\x00\x28\x00\x00\x00" + "\x02\x02\x00\x00" +
	"12345678" + "\x00\x00\x00\x00\x00\x00\x00\x00"

// whoami authenticates the connection, as IIS does: the handshake must complete on one connection, and every later
// request on it belongs to that user. It accepts any password.
func whoami(w http.ResponseWriter, r *http.Request) {
	conn, _ := r.Context().Value(ntlmConnKey{}).(*ntlmConn)
	message, _ := base64.StdEncoding.DecodeString(strings.TrimPrefix(r.Header.Get("Authorization"), "NTLM "))
	challenge := "NTLM"
	switch {
	case strings.HasPrefix(string(message), "NTLMSSP\x00\x01"):
		*conn = ntlmConn{challenged: true}
		challenge += " " + base64.StdEncoding.EncodeToString([]byte(ntlmChallenge))
	case strings.HasPrefix(string(message), "NTLMSSP\x00\x03") && conn.challenged:
		// UserNameFields of the AUTHENTICATE_MESSAGE (section 2.2.1.3).
		length, offset := binary.LittleEndian.Uint16(message[36:]), binary.LittleEndian.Uint32(message[40:])
		*conn = ntlmConn{user: string(message[offset:][:length])}
	}
	if conn.user == "" {
		w.Header().Set("WWW-Authenticate", challenge)
		w.WriteHeader(http.StatusUnauthorized)
		return
	}
	_, _ = fmt.Fprintf(w, "user=%s ", conn.user)
}

// NTLM authenticates a connection, which a proxy must not share between clients (RFC 4559 section 6). curl 7.88 sends no
// credentials with further requests on an authenticated connection.
func TestCurl_NTLM(t *testing.T) {
	curl := testenv.Peer(t, "curl")
	t.Parallel()
	e := useFleet(t)
	origin := httptest.NewUnstartedServer(http.HandlerFunc(whoami))
	origin.Config.ConnContext = func(ctx context.Context, _ net.Conn) context.Context {
		return context.WithValue(ctx, ntlmConnKey{}, &ntlmConn{})
	}
	origin.Start()
	t.Cleanup(origin.Close)
	url := "https://" + e.addHost(t, origin.URL) + "/whoami"
	sh := e.clientShell(t)
	for _, tc := range []struct{ flags, want string }{
		{"--ntlm --user alice:pw", "user=alice 200\n"},
		{"", "401\n"},
		{"--http1.1 --ntlm --user bob:pw", "user=bob 200\n"},
		{"--http1.1", "401\n"},
		{"--anyauth --user carol:pw", "user=carol 200\n"},
		{"--ntlm --user dave:pw --data a=1", "user=dave 200\n"},
		{"", "401\n"},
	} {
		args := append(strings.Fields(tc.flags), "--silent", "--show-error", "--write-out", `%{http_code}\n`, url, url, url)
		if got, want := sh.run(curl, args...), strings.Repeat(tc.want, 3); got != want {
			t.Errorf("curl %s: got %q, want %q", tc.flags, got, want)
		}
	}
}
