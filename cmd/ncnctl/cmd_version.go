package main

import (
	"runtime"
	"runtime/debug"

	"github.com/ncnkit/lifecycle/cmd/internal/buildinfo"
)

type versionCmd struct{}

// versionInfo describes the source that this binary was built from.
type versionInfo struct {
	Version   string `json:"version"`
	Lifecycle string `json:"lifecycle"` // the library, which is in the same module
	Revision  string `json:"revision,omitempty"`
	Go        string `json:"go"`
	Platform  string `json:"platform"`
}

// Run prints the version.
func (*versionCmd) Run(a *app) error {
	v := versionInfo{
		Version: buildinfo.Version(), Lifecycle: buildinfo.Version(),
		Go: runtime.Version(), Platform: runtime.GOOS + "/" + runtime.GOARCH,
	}

	if info, ok := debug.ReadBuildInfo(); ok {
		for _, s := range info.Settings {
			if s.Key == "vcs.revision" {
				v.Revision = s.Value
			}
		}
	}

	return a.printInOutputFormat(v, func() {
		a.stdout.printf("ncnctl %s, lifecycle %s, %s %s %s", v.Version, v.Lifecycle, v.Go,
			v.Platform, v.Revision)
	})
}
