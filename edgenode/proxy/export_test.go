package proxy

// CanonicalHost is the parser of names that clients send.
var CanonicalHost = canonicalHost

// CountUninspected records a request that got no inspection slot.
var CountUninspected = (*Proxy).countUninspected

// Frames is the follower of WebSocket frames.
type Frames struct{ frameTracker }

// Advance takes the next bytes of the stream.
func (f *Frames) Advance(b []byte) { f.advance(b) }

// Between reports whether the stream is between two frames.
func (f *Frames) Between() bool { return f.atBoundary() }
