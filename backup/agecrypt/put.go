package agecrypt

import (
	"context"
	"errors"
	"io"
	"path"
	"strings"

	"github.com/ncnkit/lifecycle"
)

const ageHeader = "age-encryption.org/v1\n" // the first line of every age file (age-encryption.org/v1, "Header")

// Put stores an object. An unencrypted archive is a Precondition error: it means that another Store
// wraps this one and returns no Sealer. Other errors are those of the underlying store.
func (s *sealer) Put(ctx context.Context, key string, r io.Reader) error {
	if err := s.checkConfigured(); err != nil {
		return lifecycle.Wrap(err, "")
	}

	if isArchiveKey(key) {
		r = &encryptedOnlyReader{r: r}
	}
	return lifecycle.Wrap(s.store.Put(ctx, key, r), "")
}

// isArchiveKey reports whether package backup keeps an archive under key.
func isArchiveKey(key string) bool {
	return strings.HasPrefix(path.Base(key), "archive") && strings.HasSuffix(key, ".tar.zst")
}

// encryptedOnlyReader reads an archive, and fails before the first byte if the archive is not
// encrypted.
type encryptedOnlyReader struct {
	r    io.Reader
	rest io.Reader // nil until the header has been checked
	err  error
}

func (r *encryptedOnlyReader) Read(p []byte) (int, error) {
	if r.rest == nil {
		r.rest, r.err = requireAgeHeader(r.r)
	}
	if r.err != nil {
		return 0, r.err
	}
	return r.rest.Read(p)
}

// requireAgeHeader checks that r starts with the age header, and returns a reader for all of r.
func requireAgeHeader(r io.Reader) (io.Reader, error) {
	head := make([]byte, len(ageHeader))
	n, err := io.ReadFull(r, head)
	if err != nil && err != io.EOF && !errors.Is(err, io.ErrUnexpectedEOF) {
		return r, err // an error of the caller's reader
	}

	if string(head[:n]) != ageHeader {
		return r, lifecycle.Precondition.Errorf("the archive is not encrypted, so nothing was stored: pass the store " +
			"of agecrypt.New directly to package backup, or " +
			"let the Store that wraps it pass on the method Sealer")
	}
	return io.MultiReader(strings.NewReader(ageHeader), r), nil
}
