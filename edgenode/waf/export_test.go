package waf

import "time"

// CompareDurations checks the replay time of a release against that of the built-in rules.
func CompareDurations(release, builtIn time.Duration) error {
	return replayStats{elapsed: release}.compare(replayStats{elapsed: builtIn}, "9.9.9")
}

// With returns an engine with options o that shares the compiled rules of e. Compiling is slow under the race detector.
func (e *Engine) With(o Options) (*Engine, error) {
	n, err := newEngine(o)
	if err == nil {
		n.builtIn = e.builtIn
	}
	return n, err
}

// ProtobufTexts returns the texts in a protobuf message.
var ProtobufTexts = protobufTexts
