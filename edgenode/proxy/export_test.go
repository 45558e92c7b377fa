package proxy

// CanonicalHost exposes canonicalHost.
var CanonicalHost = canonicalHost

// CountUninspected records a request that got no inspection slot.
var CountUninspected = (*Proxy).countUninspected

// Frames exposes frameTracker.
type Frames struct{ frameTracker }

// Advance consumes the next bytes of the stream.
func (f *Frames) Advance(b []byte) { f.advance(b) }

// AtBoundary reports whether the stream is between two frames.
func (f *Frames) AtBoundary() bool { return f.atBoundary() }
