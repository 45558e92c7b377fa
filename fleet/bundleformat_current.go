//go:build !previous

package fleet

// BundleFormat is the newest tenant bundle format that this build supports. Nodes include it in their reports.
const BundleFormat = 2
