//go:build !race

package conformance_test

// raceEnabled: see the other file.
const raceEnabled = false
