//go:build !(darwin || dragonfly || freebsd || illumos || linux || netbsd || openbsd)

package disruption

import "github.com/ncnkit/lifecycle"

func (f File) replace(func() ([]byte, error)) error { return f.checkMayReplace() }

func (File) checkMayReplace() error {
	return lifecycle.Invalid.Errorf("a lock file needs a Unix system")
}
