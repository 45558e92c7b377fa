package events

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/edgefleet/edgefleet/fleet"
)

// Stream is the name of the JetStream event stream.
const Stream = "EVENTS"

// maxReplicas limits the replicas of the stream, because it is only a buffer.
const maxReplicas = 3

// duplicateWindow is shorter than the nodes' resend interval. A resend must reach the members to recover a lost
// acknowledgment, and the store deduplicates anyway.
const duplicateWindow = 2 * time.Second

func streamConfig(replicas int) jetstream.StreamConfig {
	return jetstream.StreamConfig{
		Name:        Stream,
		Description: "Attack events in transit from nodes to members. Nodes resend lost events.",
		Subjects:    []string{fleet.NodeID("*").EventSubject()},
		Retention:   jetstream.LimitsPolicy,
		Discard:     jetstream.DiscardOld,
		MaxAge:      time.Hour,
		MaxBytes:    1 << 30,
		MaxMsgSize:  fleet.MaxEventBytes + 1<<10, // allow for headers
		Storage:     jetstream.FileStorage,
		Duplicates:  duplicateWindow,
		Replicas:    max(1, min(replicas, maxReplicas)),
	}
}

// EnsureStream creates or updates the event stream with the given number of replicas, at most 3.
func EnsureStream(ctx context.Context, js jetstream.JetStream, replicas int) error {
	if _, err := js.CreateOrUpdateStream(ctx, streamConfig(replicas)); err != nil {
		return fmt.Errorf("ensure event stream: %w", err)
	}
	return nil
}

// ensureStream creates a missing stream, and adds replicas to an existing stream when members are available. It falls
// back to a single replica, because delivering events matters more than redundancy.
func ensureStream(ctx context.Context, js jetstream.JetStream, replicas int) error {
	want := streamConfig(replicas).Replicas
	st, err := js.Stream(ctx, Stream)
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		if err = EnsureStream(ctx, js, want); err != nil && want > 1 {
			err = EnsureStream(ctx, js, 1)
		}
		return err
	}
	if err != nil {
		return fmt.Errorf("look up event stream: %w", err)
	}
	if st.CachedInfo().Config.Replicas < want {
		// Best effort: the next check retries.
		_ = EnsureStream(ctx, js, want)
	}
	return nil
}
