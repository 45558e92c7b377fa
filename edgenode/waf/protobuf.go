package waf

import (
	"bytes"
	"compress/gzip"
	b64 "encoding/base64"
	"io"
	"strings"
	"unicode"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protowire"
)

const (
	// minText is the length of the shortest text that is inspected in a protobuf message.
	minText = 4
	// minBinaryText replaces minText in data that is not UTF-8, where shorter runs of printable bytes occur by chance.
	minBinaryText = 12
	// maxMessageDepth limits the nesting that is decoded. Deeper messages are searched for text as plain bytes.
	maxMessageDepth = 16
	// grpcHeaderSize is the size of the flag and length before a gRPC or gRPC-Web message.
	grpcHeaderSize = 5
)

// isProtobuf reports whether a media type is one of gRPC, gRPC-Web, Connect or plain protobuf.
func isProtobuf(kind string) bool {
	return strings.HasPrefix(kind, "application/grpc") || strings.HasSuffix(kind, "protobuf") ||
		strings.HasSuffix(kind, "proto")
}

// unwrapGRPCWeb removes the base64 encoding of gRPC-Web's text format, and decompresses up to limit bytes of a message
// that has the compressed flag. The proxy does this itself only for gRPC.
func unwrapGRPCWeb(kind string, body []byte, limit int) string {
	if strings.HasPrefix(kind, "application/grpc-web-text") {
		var decoded []byte
		for piece := range bytes.SplitSeq(body, []byte("=")) { // each flush of the sender may end in padding
			decoded, _ = b64.RawStdEncoding.AppendDecode(decoded, piece) // keep the output decoded before an error
		}
		body = decoded
	}
	if len(body) > grpcHeaderSize && body[0] == 1 {
		if z, err := gzip.NewReader(bytes.NewReader(body[grpcHeaderSize:])); err == nil {
			body, _ = io.ReadAll(io.LimitReader(z, int64(limit))) // keep the output decoded before an error
		}
	}
	return string(body)
}

// protobufTexts returns the texts in a protobuf message (https://protobuf.dev/programming-guides/encoding/), without
// their tags and lengths. Tag and length bytes are often printable, and would add quotes or operators to a text.
//
// Without a schema, a string is indistinguishable from a nested message. A field that can be either is read as both.
func protobufTexts(body string) []string {
	// a gRPC frame header, because no protobuf message starts with field number 0
	if len(body) >= grpcHeaderSize && body[0] == 0 {
		return appendRuns(appendMessage(nil, body[grpcHeaderSize:], 0), body[:grpcHeaderSize], minText)
	}
	return appendMessage(nil, body, 0)
}

func appendMessage(texts []string, data string, depth int) []string {
	fields, scalars, ok := splitFields(data)
	printable := utf8.ValidString(data) && !strings.ContainsFunc(data, isControl)
	switch {
	case (!ok || depth > maxMessageDepth) && utf8.ValidString(data):
		return appendRuns(texts, data, minText)
	case !ok || depth > maxMessageDepth:
		return appendRuns(texts, data, minBinaryText)
	case printable && (depth > 0 || len(scalars) > 0):
		texts = appendRuns(texts, data, minText)
	default: // a text with a control character may happen to decode as numbers
		for _, s := range scalars {
			texts = appendRuns(texts, s, minBinaryText)
		}
	}
	for _, field := range fields {
		texts = appendMessage(texts, field, depth+1)
	}
	return texts
}

// splitFields returns the content of each length-delimited field, and the stretches of other fields between them. ok is
// false if data is not a complete message.
func splitFields(data string) (fields, scalars []string, ok bool) {
	b, start := []byte(data), 0
	for at := 0; at < len(b); {
		_, kind, size := protowire.ConsumeTag(b[at:])
		if size < 0 || kind == protowire.StartGroupType {
			return nil, nil, false
		}
		length := protowire.ConsumeFieldValue(0, kind, b[at+size:])
		if length < 0 {
			return nil, nil, false
		}
		end := at + size + length
		if kind == protowire.BytesType {
			value, _ := protowire.ConsumeBytes(b[at+size:])
			if start < at {
				scalars = append(scalars, data[start:at])
			}
			fields, start = append(fields, data[end-len(value):end]), end
		}
		at = end
	}
	if start < len(data) {
		scalars = append(scalars, data[start:])
	}
	return fields, scalars, true
}

// appendRuns appends the runs of printable text in data that have at least minLength bytes.
func appendRuns(texts []string, data string, minLength int) []string {
	for run := range strings.FieldsFuncSeq(data, isControl) {
		if len(run) >= minLength {
			texts = append(texts, run)
		}
	}
	return texts
}

func isControl(r rune) bool {
	return r < ' ' && !unicode.IsSpace(r) || r == 0x7f || r == utf8.RuneError
}
