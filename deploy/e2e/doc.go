// Package e2e contains black-box tests of the Edgefleet binaries. TestMain builds them once, and the tests run them on
// loopback addresses and inspect exit codes, messages and the public API.
//
// Some tests check that operator mistakes produce useful errors and leave no partial state. Others start a fleet with
// devfleet to cover behavior that spans packages, such as HTTP-01 issuance, convergence with blocked transports,
// disaster recovery and the exported metrics. The runbook tests execute every command in RUNBOOK.md and the operator
// guide.
//
// Tests that need privileges, such as mounting a file system or binding port 53, are skipped without them.
package e2e
