package main

import (
	"runtime"
	"runtime/debug"

	"github.com/ncnkit/lifecycle/examples/internal/buildinfo"
)

type versionCmd struct{}

// versionInfo describes the source that this binary was built from.
type versionInfo struct {
	Version   string `json:"version"`
	Lifecycle string `json:"lifecycle"` // the library
	Revision  string `json:"revision,omitempty"`
	Go        string `json:"go"`
	Platform  string `json:"platform"`
}

// Run prints the version.
func (*versionCmd) Run(a *app) error {
	v := versionInfo{
		Version: buildinfo.Version(), Lifecycle: buildinfo.Version(), // both are in one repository
		Go: runtime.Version(), Platform: runtime.GOOS + "/" + runtime.GOARCH,
	}

	if info, ok := debug.ReadBuildInfo(); ok {
		for _, dep := range info.Deps {
			if dep.Path == "github.com/ncnkit/lifecycle" && dep.Version != "(devel)" && dep.Replace == nil {
				v.Lifecycle = dep.Version
			}
		}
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
