// Package conformance measures the detection rate and false positive rate of the edge. It contains only tests. They
// send raw requests over TLS to a proxy with the real rule engine and a local origin, and need no network access.
//
// The test data consists of:
//
//   - the regression suite of the core rule set. testdata/crs.txt lists every failing test with its reason.
//   - benign requests (testdata/benign, testdata/second) and attacks (testdata/attacks), which the tests place and
//     encode.
//   - held-out corpora that were never used for tuning (testdata/heldout).
//
// The tests also generate the tables in docs/detection.md.
package conformance
