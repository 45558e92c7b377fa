// Package conformance measures what the real edge detects and what it wrongly blocks. It has no code but tests: they send
// requests as bytes over TLS to a proxy with the real rule engine, in front of an origin that answers.
//
// It owns the regression suite of the core rule set (testdata/crs.txt lists every test that does not pass, with the
// reason), corpora of benign requests (testdata/benign, testdata/second) and of attacks (testdata/attacks), placed and encoded
// by code, others that were never used to change the profile (testdata/heldout), and the tables of figures in docs/detection.md.
// It owns no rule and no decision: those are package waf's. Nothing outside the machine is needed.
package conformance
