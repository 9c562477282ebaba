// Package releasetest rehearses a release. The script publish.sh tags a copy of the checkout as
// CONTRIBUTING.md says, and publishes both modules into a module proxy in a directory. The test
// then uses that proxy as a new user would.
//
// By default the test resolves all modules and packages, but compiles nothing. "make rehearsal"
// also compiles and runs the programs.
//
// Further tests check the license texts that "make release" collects.
package releasetest
