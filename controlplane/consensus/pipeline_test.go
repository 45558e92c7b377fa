package consensus_test

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/controlplane/consensus"
)

// fakePipeline mimics Raft's pipeline. It accepts a request only after the previous response has been consumed.
type fakePipeline struct {
	requests  chan *raft.AppendEntriesResponse
	responses chan raft.AppendFuture
	closed    chan struct{}
}

func (f *fakePipeline) AppendEntries(_ *raft.AppendEntriesRequest, res *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	select {
	case f.requests <- res:
		return future{res: res}, nil
	case <-f.closed:
		return nil, raft.ErrPipelineShutdown
	}
}

func (f *fakePipeline) Consumer() <-chan raft.AppendFuture { return f.responses }

func (f *fakePipeline) Close() error {
	close(f.closed)
	return nil
}

func (f *fakePipeline) respond(err error, success bool) {
	for {
		select {
		case res := <-f.requests:
			res.Success = success
			select {
			case f.responses <- future{res: res, err: err}:
			case <-f.closed:
				return
			}
		case <-f.closed:
			return
		}
	}
}

type future struct {
	raft.AppendFuture
	res *raft.AppendEntriesResponse
	err error
}

func (f future) Error() error                          { return f.err }
func (f future) Response() *raft.AppendEntriesResponse { return f.res }

func TestPipeline_RejectsRequestsAfterFailure(t *testing.T) {
	for name, bad := range map[string]error{"follower rejects": nil, "connection breaks": errors.New("broken")} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &fakePipeline{requests: make(chan *raft.AppendEntriesResponse), responses: make(chan raft.AppendFuture), closed: make(chan struct{})}
				go f.respond(bad, false)
				p := consensus.NewPipeline(f)
				if _, err := p.AppendEntries(nil, &raft.AppendEntriesResponse{}); err != nil {
					t.Fatal(err)
				}
				<-p.Consumer() // the failed response, after which Raft stops reading
				for range 5 {  // Raft may send a few more requests; a stall would deadlock the bubble
					if _, err := p.AppendEntries(nil, &raft.AppendEntriesResponse{}); err == nil {
						t.Error("broken pipeline accepted another request")
					}
				}
				if err := p.Close(); err != nil {
					t.Fatal(err)
				}
			})
		})
	}
}

func TestPipeline_DrainsInFlightRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakePipeline{requests: make(chan *raft.AppendEntriesResponse, 4), responses: make(chan raft.AppendFuture), closed: make(chan struct{})}
		p := consensus.NewPipeline(f)
		for range 4 {
			if _, err := p.AppendEntries(nil, &raft.AppendEntriesResponse{}); err != nil {
				t.Fatal(err)
			}
		}
		go f.respond(nil, false)
		<-p.Consumer()
		synctest.Wait()
		if len(f.requests) > 0 {
			t.Errorf("%d requests are blocked on unread responses", len(f.requests))
		}
		if err := p.Close(); err != nil {
			t.Fatal(err)
		}
	})
}
