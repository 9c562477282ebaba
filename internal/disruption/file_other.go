//go:build !(darwin || dragonfly || freebsd || illumos || linux || netbsd || openbsd)

package disruption

import "github.com/ncnkit/lifecycle"

func (File) replace(func() ([]byte, error)) error {
	return lifecycle.Invalid.Errorf("a lock file needs a Unix system")
}
