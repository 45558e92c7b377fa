//go:build !future

package fleet

// BundleFormat is the newest tenant bundle format that this build supports. Nodes include it in their reports.
const BundleFormat = 1

// Format returns the bundle format that a node must support to load the rule, or 0 if every release can. A setting
// that is added after a release needs a condition here that returns the format after the last released one.
func (RuleSpec) Format() int { return 0 }

// Format returns the bundle format that a node must support to load the host. See [RuleSpec.Format].
func (HostSpec) Format() int { return 0 }
