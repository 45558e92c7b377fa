// Package releaser builds, signs and publishes worker releases for development and test fleets. A release can carry an
// injected defect to exercise rollouts.
package releaser

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"slices"

	"github.com/edgefleet/edgefleet/fleet"
)

// Defects that can be injected. They are implemented by loadtest/cmd/badnode; the real worker ignores them.
const (
	// None is a release without a defect.
	None = "none"
	// Crash exits at startup. CrashLater exits ten seconds after startup.
	Crash      = "crash"
	CrashLater = "crash-later"
	// Hang never becomes ready.
	Hang = "hang"
	// Errors responds to 1% of requests with status 500.
	Errors = "errors"
	// BlocksNothing lets attacks pass. BlocksAll treats every request as an attack.
	BlocksNothing = "blocks-nothing"
	BlocksAll     = "blocks-all"
	// Slow triples the CPU time per request.
	Slow = "slow"
	// Disconnected never connects to the control plane.
	Disconnected = "disconnected"
	// Latent is a defect that a rollout cannot detect. The worker panics for hosts at the highest paranoia level, and
	// no such host exists during the rollout.
	Latent = "latent"
)

// Detectable lists the defects that a rollout detects.
var Detectable = []string{Crash, CrashLater, Hang, Errors, BlocksNothing, BlocksAll, Slow, Disconnected}

// trailerPrefix precedes the version and defect appended to a binary.
const trailerPrefix = "\nedgefleet release "

// maxTrailerSize is an upper bound on the trailer's size in bytes.
const maxTrailerSize = 256

// Write copies binary to dst and appends a trailer with the version and defect.
func Write(binary, dst, version, defect string) (err error) {
	if defect != None && defect != Latent && !slices.Contains(Detectable, defect) {
		return fleet.Invalid("defect", "unknown defect %q: use one of %v", defect, Detectable)
	}
	in, err := os.Open(binary)
	if err != nil {
		return err
	}
	defer func() { _ = in.Close() }()
	out, err := os.OpenFile(dst, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o755)
	if err != nil {
		return err
	}
	if _, err = io.Copy(out, in); err == nil {
		_, err = fmt.Fprintf(out, "%s%s %s", trailerPrefix, version, defect)
	}
	if closeErr := out.Close(); err == nil {
		err = closeErr
	}
	return err
}

// CurrentDefect returns the defect named in the trailer of the running executable.
func CurrentDefect() (string, error) {
	path, err := os.Executable()
	if err != nil {
		return None, err
	}
	f, err := os.Open(path)
	if err != nil {
		return None, err
	}
	defer func() { _ = f.Close() }()
	if _, err := f.Seek(-maxTrailerSize, io.SeekEnd); err != nil {
		return None, err
	}
	b, err := io.ReadAll(f)
	if err != nil {
		return None, err
	}
	_, trailer, ok := bytes.Cut(b, []byte(trailerPrefix))
	_, defect, _ := bytes.Cut(trailer, []byte(" "))
	if !ok {
		return None, nil
	}
	return string(defect), nil
}
