//go:build race

package conformance_test

// raceEnabled reports whether the race detector is on. It slows the engine tenfold, so tests use only a sample.
const raceEnabled = true
