package consensus

import (
	"errors"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// networkTransport is a raft.NetworkTransport whose pipelines cannot deadlock.
//
// hashicorp/raft 1.7.3 and 1.8.0 stop reading a pipeline's responses after the first failure. If another request is
// sent before the sender notices, the transport blocks on the unread response and the sender blocks on the transport.
// The follower then receives heartbeats but no entries for the rest of the term. Two such followers halt a three-member
// cluster.
type networkTransport struct{ *raft.NetworkTransport }

// AppendEntriesPipeline implements raft.Transport.
func (n networkTransport) AppendEntriesPipeline(id raft.ServerID, target raft.ServerAddress) (raft.AppendPipeline, error) {
	p, err := n.NetworkTransport.AppendEntriesPipeline(id, target)
	if err != nil {
		return nil, err
	}
	return newPipeline(p), nil
}

var errBrokenPipeline = errors.New("an earlier request in the pipeline failed")

// pipeline drains all responses of the wrapped pipeline and forwards them up to and including the first failure.
type pipeline struct {
	raft.AppendPipeline
	responses chan raft.AppendFuture
	broken    atomic.Bool
	closed    chan struct{}
	closeOnce sync.Once
}

func newPipeline(p raft.AppendPipeline) *pipeline {
	out := &pipeline{AppendPipeline: p, responses: make(chan raft.AppendFuture), closed: make(chan struct{})}
	go out.drain()
	return out
}

// drain consumes responses until Close.
func (p *pipeline) drain() {
	for {
		var response raft.AppendFuture
		select {
		case response = <-p.AppendPipeline.Consumer():
		case <-p.closed:
			return
		}
		if p.broken.Load() {
			continue // Raft has stopped reading
		}
		if response.Error() != nil || !response.Response().Success {
			p.broken.Store(true)
		}
		select {
		case p.responses <- response:
		case <-p.closed:
			return
		}
	}
}

// AppendEntries implements raft.AppendPipeline. It fails after a failed response, which makes Raft create a new
// pipeline.
func (p *pipeline) AppendEntries(req *raft.AppendEntriesRequest, res *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	if p.broken.Load() {
		return nil, errBrokenPipeline
	}
	return p.AppendPipeline.AppendEntries(req, res)
}

// Consumer implements raft.AppendPipeline.
func (p *pipeline) Consumer() <-chan raft.AppendFuture { return p.responses }

// Close implements raft.AppendPipeline.
func (p *pipeline) Close() error {
	p.closeOnce.Do(func() { close(p.closed) })
	return p.AppendPipeline.Close()
}
