package backup

import (
	"context"
	"io"

	"github.com/ncnkit/lifecycle"
)

const ManifestVersion = manifestVersion

// ValidateTar makes the checks of an archive on a plain tar, and returns its entries.
func ValidateTar(ctx context.Context, r io.Reader, opts ...Option) ([]Entry, error) {
	j := newTarValidator(newOptions(opts), io.Discard)
	if err := j.validateTar(&hashingContextReader{ctx: ctx, r: r}); err != nil {
		return nil, lifecycle.Wrap(err, "")
	}
	return j.entries, nil
}
