package backup

import (
	"context"
	"io"

	"github.com/ncnkit/lifecycle"
)

const ManifestVersion = manifestVersion

// ValidateTar runs the archive checks on a plain tar, and returns its entries.
func ValidateTar(ctx context.Context, r io.Reader, opts ...Option) ([]Entry, error) {
	validator := newTarValidator(newOptions(opts), io.Discard)
	if err := validator.validateTar(&hashingContextReader{ctx: ctx, r: r}); err != nil {
		return nil, lifecycle.Wrap(err, "")
	}
	return validator.entries, nil
}
