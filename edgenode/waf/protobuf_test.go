package waf_test

import (
	"math"
	"math/rand/v2"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
)

func bytesField(number protowire.Number, value string) string {
	return string(protowire.AppendString(protowire.AppendTag(nil, number, protowire.BytesType), value))
}

func blocksMessage(t *testing.T, message string) bool {
	t.Helper()
	s := testRequest{method: "POST", uri: "/shop.Notes/Put", contentType: "application/grpc", body: message}
	return newEngine(t).Inspect(t.Context(), s.input(fleet.ModeBlock)).Block
}

// The length of a string is one printable byte from 32 to 126, and the tag of field 4 is a double quote. Neither may
// change the verdict on the string.
func TestProtobuf_FramingDoesNotChangeTheVerdict(t *testing.T) {
	for _, length := range []int{' ', '"', '#', '$', '&', '\'', '(', '-', '/', '0', ';', '<', 'A', '\\', '`', '|'} {
		pad := func(s string) string { return s + strings.Repeat(" ", length-len(s)) }
		for _, text := range []string{"curl care for wavy hair", "script for the play"} {
			if blocksMessage(t, bytesField(4, pad(text))+bytesField(7, pad(text))) {
				t.Errorf("length %d: %q is blocked", length, text)
			}
		}
		attack := bytesField(1, pad("1' OR '1'='1"))
		for depth := range 3 {
			if !blocksMessage(t, attack) {
				t.Errorf("length %d, depth %d: the attack passes", length, depth)
			}
			attack = bytesField(1, attack)
		}
	}
}

func TestProtobuf_BinaryDataPasses(t *testing.T) {
	random := rand.NewChaCha8([32]byte{})
	numbers := rand.New(random)
	for i := range 20 {
		blob := make([]byte, 4096)
		_, _ = random.Read(blob)
		message := []byte(bytesField(1, string(blob)))
		for range 100 {
			message = protowire.AppendFixed64(protowire.AppendTag(message, 2, protowire.Fixed64Type),
				math.Float64bits(numbers.Float64()))
		}
		if blocksMessage(t, string(message)) {
			t.Errorf("random message %d is blocked", i)
		}
	}
}

// A string field is always among the texts, whatever its content looks like.
func FuzzProtobufTexts(f *testing.F) {
	for _, seed := range []string{
		"plain text", bytesField(1, strings.Repeat("a", 40)), "\x00\x00\x00\x00\x02hi", "\x0b\x0c",
	} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, data string) {
		waf.ProtobufTexts(data)
		if len(data) < 4 || strings.ContainsFunc(data, func(r rune) bool { return r < ' ' || r > '~' }) {
			return
		}
		if got := waf.ProtobufTexts(bytesField(2, data)); len(got) == 0 || got[0] != data {
			t.Errorf("got %q, want %q first", got, data)
		}
	})
}
