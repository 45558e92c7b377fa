//go:build future

package command

// The build tag "future" simulates the next release for upgrade tests. It supports one more log format, which
// futureType requires.
const (
	Format     = 2
	futureType = TypeNodeUnlock
)
