package lifecycle

import (
	"bytes"
	"context"
	"io"
	"os"

	"github.com/ncnkit/lifecycle/internal/textfile"
)

// maxTokenBytes limits the size of a token. Service account tokens have a few thousand bytes.
const maxTokenBytes = 64 << 10

type tokenFile struct{ path string }

// NewTokenFile returns a [TokenSource] that reads a token from a file, such as a service
// account token or a Vault agent's token. The file is read on every call, because other programs
// renew the token. Surrounding white space is ignored.
//
// Errors: NotFound, Denied or Unavailable (the file cannot be read), Precondition (it is not a
// regular file), Invalid (it does not contain exactly one printable word, or is too large).
func NewTokenFile(path string) TokenSource { return &tokenFile{path} }

// Token returns the token in the file. [NewTokenFile] lists the errors.
func (t *tokenFile) Token(ctx context.Context, _ bool) (Secret, error) {
	token, err := t.readToken(ctx)
	return token, Wrap(err, "")
}

func (t *tokenFile) readToken(ctx context.Context) (Secret, error) {
	if err := ctx.Err(); err != nil {
		return Secret{}, err
	}

	info, err := os.Stat(t.path)
	if err != nil {
		return Secret{}, classifyFileError(err)
	}
	if !info.Mode().IsRegular() { // opening a pipe would block
		return Secret{}, Precondition.Errorf("%s is not a regular file", t.path)
	}

	f, err := os.Open(t.path)
	if err != nil {
		return Secret{}, classifyFileError(err)
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, maxTokenBytes+1))
	if err != nil {
		return Secret{}, classifyFileError(err)
	}

	token := bytes.TrimSpace(textfile.Decode(text))
	isOneWord := len(token) > 0 && !bytes.ContainsFunc(token, func(r rune) bool { return r <= ' ' || r > '~' })
	if !isOneWord || len(text) > maxTokenBytes {
		return Secret{}, Invalid.Errorf("%s does not contain exactly one token: correct the path or the file", t.path)
	}
	return NewSecret(string(token)), nil
}
