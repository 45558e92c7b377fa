//go:build previous

package fleet

// BundleFormat is the bundle format of the previous release, for upgrade tests.
const BundleFormat = 1
