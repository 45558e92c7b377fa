package client

import "io"

// ReadEvents exposes the event stream decoder to tests.
func ReadEvents(r io.Reader, fn func(data []byte) error) error {
	return readEvents(r, dataOnly(fn))
}
