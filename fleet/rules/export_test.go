package rules

import (
	"regexp"
	"regexp/syntax"
)

// Break makes the pattern of a rule panic.
func (s *Set) Break(id string, value any) {
	for _, r := range s.detectors {
		if string(r.id) == id {
			r.needles, r.find = nil, func(string) []int { panic(value) }
		}
	}
}

// Needles returns the prefilter literals of pattern.
func Needles(pattern string) ([]string, error) {
	re, err := syntax.Parse(pattern, syntax.Perl)
	if err != nil {
		return nil, err
	}
	return requiredLiterals(re), nil
}

// Lower returns s as the prefilter sees it.
func Lower(s string) string { return string(appendLower(nil, s)) }

// Program returns the estimated program size of pattern.
func Program(pattern string) (int, error) {
	re, err := syntax.Parse(pattern, syntax.Perl)
	if err != nil {
		return 0, err
	}
	return programSize(re), nil
}

// Finder returns the search function that a rule uses for pattern.
func Finder(pattern string) (func(string) []int, error) {
	parsed, err := syntax.Parse(pattern, syntax.Perl)
	if err != nil {
		return nil, err
	}
	re, err := regexp.Compile(pattern)
	if err != nil {
		return nil, err
	}
	return newFinder(re, parsed), nil
}
