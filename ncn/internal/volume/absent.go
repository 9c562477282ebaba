package volume

import (
	"context"

	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// FindAbsent returns the absolute paths that do not exist on the node. It follows symbolic links,
// and does not read any file.
func FindAbsent(ctx context.Context, m machine.Machine, paths []string) (absent []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()

	var dirs []Volume
	for _, name := range paths {
		dirs = append(dirs, newDirectory(name, ""))
	}
	if err := locate(ctx, m, dirs); err != nil {
		return nil, err
	}

	for _, dir := range dirs {
		if dir.state == stateAbsent {
			absent = append(absent, dir.Name)
		}
	}
	return absent, nil
}
