package rules

import (
	"regexp"
	"regexp/syntax"
)

// Break makes the pattern of a rule panic.
func (s *Set) Break(id string, with any) {
	for _, r := range s.detectors {
		if string(r.id) == id {
			r.needles, r.find = nil, func(string) []int { panic(with) }
		}
	}
}

// Needles are those of an expression.
func Needles(pattern string) ([]string, error) {
	re, err := syntax.Parse(pattern, syntax.Perl)
	if err != nil {
		return nil, err
	}
	return requiredLiterals(re), nil
}

// Lower is the text in which needles are looked for.
func Lower(s string) string { return string(appendLower(nil, s)) }

// Program is about how many instructions an expression compiles to.
func Program(pattern string) (int, error) {
	re, err := syntax.Parse(pattern, syntax.Perl)
	if err != nil {
		return 0, err
	}
	return programSize(re), nil
}

// Finder is how rules look for an expression.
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
