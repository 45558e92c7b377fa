//go:build future

package fleet

// BundleFormat is one more than the current format. The build tag "future" simulates the next release for upgrade tests.
const BundleFormat = 2

// Format treats virtual patches as a setting of the next release.
func (s RuleSpec) Format() int {
	if s.Kind == RuleVPatch {
		return BundleFormat
	}
	return 0
}

// Format returns 0 because the simulated release adds no host settings.
func (HostSpec) Format() int { return 0 }
