package waf

import "time"

// Beside holds a release that took so long against linked rules that took so long.
func Beside(took, linked time.Duration) error {
	return replayStats{elapsed: took}.compare(replayStats{elapsed: linked}, "9.9.9")
}

// With is an engine with options of its own and the compiled rules of e, which take long to make under the race detector.
func (e *Engine) With(o Options) (*Engine, error) {
	n, err := newEngine(o)
	if err == nil {
		n.builtIn = e.builtIn
	}
	return n, err
}

// ProtobufTexts returns the texts in a protobuf message.
var ProtobufTexts = protobufTexts
