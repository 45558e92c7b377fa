//go:build !future

package fleet

// BundleFormat is the newest tenant bundle format that this build supports. Nodes include it in their reports.
const BundleFormat = 1

// Format returns the bundle format that a node must support to load the rule, or 0 if every release can load it.
//
// When you add a setting after a release, return a format here for the rules that use the setting. That format must be
// one higher than the last released format.
func (RuleSpec) Format() int { return 0 }

// Format returns the bundle format that a node must support to load the host. See [RuleSpec.Format].
func (HostSpec) Format() int { return 0 }
