package waf

import (
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/managed"
)

// Profile selects a configuration of the core rule set.
type Profile string

// Supported profiles.
const (
	// ProfileTuned is the default. It decodes nested encodings before the rules run, excludes common false positives,
	// and adds detectors for attacks that the core rule set misses.
	ProfileTuned Profile = "tuned"
	// ProfileStock is the unmodified core rule set, for comparison.
	ProfileStock Profile = "stock"
)

func (p Profile) validate() error {
	if p != ProfileTuned && p != ProfileStock {
		return fleet.Invalid("profile", "unknown profile %q: use tuned or stock", p)
	}
	return nil
}

// content returns the built-in rules for the profile.
func (p Profile) content() (managed.Content, error) {
	c, err := BuiltIn()
	if p == ProfileStock {
		c.Setup = strings.TrimSuffix(c.Setup, tunedSetup)
		c.Exclusions, c.Detectors = nil, nil
	}
	return c, err
}

// tunedSetup adapts the core rule set to web APIs. It allows REST methods and the headers for method overrides and
// partial uploads. A body that Coraza has no parser for is inspected as raw bytes, because its line breaks would look
// like attacks if it were parsed as a form.
const tunedSetup = `
SecAction "id:900200,phase:1,pass,t:none,nolog,setvar:'tx.allowed_methods=GET HEAD POST OPTIONS PUT PATCH DELETE'"
SecAction "id:900250,phase:1,pass,t:none,nolog,setvar:'tx.restricted_headers_basic=/content-encoding/ /proxy/ /lock-token/ /if/ /x-http-method/ /x-method-override/ /x-middleware-subrequest/ /expect/'"
SecRule REQUEST_HEADERS:Content-Type "!@rx (?i)^\s*(?:application/x-www-form-urlencoded|multipart/form-data|(?:application(?:/soap\+|/)|text/)xml|(?:application|text)/(?:[a-z0-9.-]+\+)?json)" "id:200006,phase:1,t:none,pass,nolog,ctl:requestBodyProcessor=RAW"
SecRule &REQUEST_HEADERS:Content-Type "@eq 0" "id:200007,phase:1,t:none,pass,nolog,ctl:requestBodyProcessor=RAW"
`

// parameterTargets are the SecLang variables that hold client-supplied parameters.
const parameterTargets = "ARGS|REQUEST_COOKIES|XML:/*"
