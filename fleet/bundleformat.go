package fleet

// Format returns the lowest bundle format that supports all settings of s, or 0 if every release does. A new setting
// needs a condition here that returns the format after the last released format.
func (s RuleSpec) Format() int {
	if s.Extended() {
		return 2
	}
	return 0
}

// Format returns the lowest bundle format that supports all settings of s. See [RuleSpec.Format].
func (s HostSpec) Format() int {
	if s.Extended() {
		return 2
	}
	return 0
}
