package session

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

// blobAttempts is the number of attempts over the bus before falling back to HTTPS. Any member of the queue group may
// respond, and a lagging member may not have the blob yet. blobBackoff doubles with each attempt.
const (
	blobAttempts = 4
	blobBackoff  = 100 * time.Millisecond
)

// transfer is a partially downloaded blob. It can be resumed over another transport or from another member.
type transfer struct {
	digest fleet.Digest
	// size is -1 until a member reports it.
	size int64
	data []byte
}

func (t *transfer) done() bool { return t.size >= 0 && int64(len(t.data)) == t.size }

// expect records the size that a member reported.
func (t *transfer) expect(size int64) error {
	if size > fleet.MaxBundleBytes {
		return fleet.NewError(fleet.ErrTooLarge, "blob", "blob %s has %d bytes; the limit is %d", t.digest.Short(),
			size, fleet.MaxBundleBytes)
	}
	if size < 0 || t.size >= 0 && size != t.size {
		t.reset()
		return fleet.NewError(fleet.ErrCorrupt, "blob", "members disagree about the size of blob %s", t.digest.Short())
	}
	t.size = size
	return nil
}

// add appends received bytes.
func (t *transfer) add(b []byte) error {
	if int64(len(t.data)+len(b)) > t.size {
		t.reset()
		return fleet.NewError(fleet.ErrCorrupt, "blob", "blob %s is longer than announced", t.digest.Short())
	}
	t.data = append(t.data, b...)
	return nil
}

// verify checks the digest of the complete blob and resets the transfer on a mismatch.
func (t *transfer) verify() error {
	if fleet.DigestOf(t.data) != t.digest {
		t.reset()
		return fleet.NewError(fleet.ErrCorrupt, "blob", "digest mismatch for blob %s", t.digest.Short())
	}
	return nil
}

func (t *transfer) reset() { t.size, t.data = -1, nil }

// fetch downloads a blob over the bus, falling back to HTTPS.
func (s *Session) fetch(ctx context.Context, d fleet.Digest) ([]byte, error) {
	if err := d.Validate(); err != nil {
		return nil, err
	}
	t := &transfer{digest: d, size: -1}
	err := s.fetchBus(ctx, t)
	countResult(ctx, s.blobs, "nats", err)
	if err == nil {
		return t.data, nil
	}
	if errors.Is(err, fleet.ErrTooLarge) || ctx.Err() != nil {
		return nil, err
	}
	httpsErr := s.https.blob(ctx, s.members, t)
	countResult(ctx, s.blobs, "https", httpsErr)
	if httpsErr != nil {
		return nil, errors.Join(err, httpsErr)
	}
	return t.data, nil
}

func (s *Session) fetchBus(ctx context.Context, t *transfer) error {
	var err error
	for attempt := range blobAttempts {
		if attempt > 0 {
			if !retry.Sleep(ctx, blobBackoff<<attempt) {
				return ctx.Err()
			}
		}
		if err = s.fetchChunks(ctx, t); err == nil || errors.Is(err, fleet.ErrTooLarge) || errors.Is(err, errNotConnected) {
			return err
		}
	}
	return err
}

// fetchChunks requests the remaining chunks in sequence.
func (s *Session) fetchChunks(ctx context.Context, t *transfer) error {
	for !t.done() {
		if err := s.fetchChunk(ctx, t); err != nil {
			return fmt.Errorf("fetch blob %s over NATS: %w", t.digest.Short(), err)
		}
	}
	return t.verify()
}

func (s *Session) fetchChunk(ctx context.Context, t *transfer) error {
	body, err := json.Marshal(fleet.BlobRequest{Offset: int64(len(t.data))})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	reply, err := s.bus.Request(ctx, fleet.BlobSubject(t.digest), body)
	if err != nil {
		return err
	}
	if kind := reply.Header.Get(fleet.BlobErrorHeader); kind != "" {
		return fmt.Errorf("member returned %.64q: %w", kind, fleet.ErrUnavailable)
	}
	size, err := strconv.ParseInt(reply.Header.Get(fleet.BlobSizeHeader), 10, 64)
	if err != nil {
		return fleet.NewError(fleet.ErrCorrupt, "blob", "the response has no size")
	}
	if err := t.expect(size); err != nil {
		return err
	}
	if len(reply.Data) == 0 && size > 0 || len(reply.Data) > fleet.BlobChunkBytes {
		return fleet.NewError(fleet.ErrCorrupt, "blob", "invalid chunk size: %d bytes", len(reply.Data))
	}
	return t.add(reply.Data)
}
