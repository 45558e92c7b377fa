// Package buildinfo holds the values that the linker sets in every binary. It has no dependencies, so any package can
// import it.
package buildinfo

// Version is the version of the binary. The Makefile sets it with -X.
var Version = "dev"
