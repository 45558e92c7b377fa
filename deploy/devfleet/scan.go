package devfleet

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
)

// scanChunk is the number of bytes searched at a time. Chunks overlap by the length of the longest needle.
const scanChunk = 1 << 20

// finding records that a file contains a secret in some encoding.
type finding struct{ path, encoding string }

// needle is one encoding of a secret.
type needle struct {
	bytes    []byte
	encoding string
}

// encodings returns the forms in which an alphanumeric secret could be stored: plain, hex, and base64 at each of the
// three alignments. The base64 forms omit the outer characters, which depend on adjacent bytes.
func encodings(secret string) []needle {
	ns := []needle{
		{[]byte(secret), "plain"},
		{[]byte(hex.EncodeToString([]byte(secret))), "hex"},
	}
	for pad := range 3 {
		e := base64.StdEncoding.EncodeToString(append(make([]byte, pad), secret...))
		skip := []int{0, 2, 3}[pad]
		end := len(e)
		if rest := (pad + len(secret)) % 3; rest != 0 {
			end -= 4 - rest // drop the padding and the character shared with the next byte
		}
		ns = append(ns, needle{[]byte(e[skip:end]), "base64"})
	}
	return ns
}

// scan searches all regular files under dirs for a secret. It returns the findings and the number of bytes read. Files
// deleted during the scan are skipped.
func scan(ctx context.Context, secret string, dirs ...string) (found []finding, read int64, err error) {
	ns := encodings(secret)
	for _, dir := range dirs {
		err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
			if errors.Is(err, fs.ErrNotExist) {
				return nil
			}
			if err != nil || ctx.Err() != nil {
				return errors.Join(err, ctx.Err())
			}
			if !e.Type().IsRegular() {
				return nil
			}
			matches, n, err := scanFile(path, ns)
			read += n
			for _, w := range matches {
				found = append(found, finding{path, w})
			}
			return err
		})
		if err != nil {
			return found, read, fmt.Errorf("scan %s: %w", dir, err)
		}
	}
	return found, read, nil
}

func scanFile(path string, ns []needle) (matches []string, read int64, err error) {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, 0, nil
	}
	if err != nil {
		return nil, 0, err
	}
	defer func() { _ = f.Close() }()
	overlap := 0
	for _, n := range ns {
		overlap = max(overlap, len(n.bytes)-1)
	}
	buf := make([]byte, overlap+scanChunk)
	kept := 0
	for {
		n, err := io.ReadFull(f, buf[kept:])
		read += int64(n)
		window := buf[:kept+n]
		for _, nd := range ns {
			if bytes.Contains(window, nd.bytes) && !slices.Contains(matches, nd.encoding) {
				matches = append(matches, nd.encoding)
			}
		}
		if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			return matches, read, nil
		}
		if err != nil {
			return matches, read, err
		}
		kept = copy(buf, window[len(window)-min(overlap, len(window)):])
	}
}
