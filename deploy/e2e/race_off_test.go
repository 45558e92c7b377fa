//go:build !race

package e2e_test

import "time"

const (
	// race reports whether the test, and therefore the binaries, are built with the race detector.
	race = false
	// waitTimeout is the default timeout for operations that normally take a fraction of it.
	waitTimeout = 60 * time.Second
)
