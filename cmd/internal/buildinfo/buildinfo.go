// Package buildinfo reports the version of the running program.
package buildinfo

import "runtime/debug"

// release is set by "make release", through the linker's -X flag.
var release string

// Version returns the version of the release. Other builds have the version that the Go toolchain
// recorded, or "unknown".
func Version() string {
	if release != "" {
		return release
	}
	if info, ok := debug.ReadBuildInfo(); ok && info.Main.Version != "" {
		return info.Main.Version
	}
	return "unknown"
}
