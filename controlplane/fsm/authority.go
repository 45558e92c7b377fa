package fsm

import (
	"slices"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

// lookupCA returns the stored or initial state of the CA with the given directory URL. It fails if a new CA would
// exceed the limit.
func (p *processor) lookupCA(directory string) (fleet.CAState, error) {
	if directory == "" || len(directory) > maxURL {
		return fleet.CAState{}, fleet.Invalid("directory", "directory URL has %d bytes; it must have 1 to %d", len(directory), maxURL)
	}
	all := p.tx.CAs()
	i := slices.IndexFunc(all, func(a fleet.CAState) bool { return a.Directory == directory })
	if i >= 0 {
		return all[i], nil
	}
	if len(all) >= fleet.MaxCAs {
		return fleet.CAState{}, fleet.NewError(fleet.ErrTooLarge, "directory", "there are %d CAs; the limit is %d", len(all), fleet.MaxCAs)
	}
	return fleet.CAState{Directory: directory}, nil
}

func (p *processor) caObserve(b *command.CAObserve) (any, error) {
	before, err := p.lookupCA(b.CA.Directory)
	if err != nil {
		return nil, err
	}
	if len(b.CA.Problem) > 2*maxURL {
		return nil, fleet.NewError(fleet.ErrTooLarge, "problem", "problem description has %d bytes; the limit is %d", len(b.CA.Problem), 2*maxURL)
	}
	a := b.CA
	a.Orders, a.Meta = before.Orders, p.meta(before.Meta)
	a.Failures = min(max(a.Failures, 0), fleet.CAFailureThreshold)
	p.tx.PutCA(a)
	return a, nil
}

// countOrder counts an order that is about to be submitted to a CA.
func (p *processor) countOrder(directory string) error {
	a, err := p.lookupCA(directory)
	if err != nil {
		return err
	}
	a = a.RecordOrder(p.header.Time)
	a.Meta = p.meta(a.Meta)
	p.tx.PutCA(a)
	return nil
}
