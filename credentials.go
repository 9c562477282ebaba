package lifecycle

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"unicode/utf8"

	"github.com/ncnkit/lifecycle/internal/filecache"
	"github.com/ncnkit/lifecycle/internal/textfile"
)

// Credential is a user name and its secret.
type Credential struct {
	Username string
	Password Secret
}

// Credentials looks up secrets by name, such as "bmc/x3000c0s7b0" or "token". Secrets may rotate
// during a run, so adapters repeat the lookup after a secret is rejected. An unknown name is a
// [NotFound] error. Implementations are safe for concurrent use.
type Credentials interface {
	Credential(ctx context.Context, name string) (Credential, error)
}

// StaticCredentials implements [Credentials] with a fixed map.
type StaticCredentials map[string]Credential

// Credential returns the named credential, or a [NotFound] error.
func (c StaticCredentials) Credential(_ context.Context, name string) (Credential, error) {
	found, ok := c[name]
	if !ok {
		return found, NotFound.Errorf("there is no credential %q: add it", name)
	}
	return found, nil
}

// Invalidator is an optional interface of a [Credentials] that caches secrets. After a secret is
// rejected, call Invalidate with its name, so that the next Credential call reads the secret again.
// Invalidate ignores names that are not cached, does no I/O, and is safe for concurrent use. If a
// wrapper does not forward Invalidate, a rotated secret is used only once the cached one expires.
type Invalidator interface {
	Invalidate(name string)
}

// TokenSource supplies bearer tokens. Token may return a cached token that is still valid. If fresh
// is true, the server has rejected the last token, and Token must fetch a new one. Implementations
// are safe for concurrent use.
type TokenSource interface {
	Token(ctx context.Context, fresh bool) (Secret, error)
}

// maxCredentialsBytes limits the size of the file. A site has a few hundred BMCs.
const maxCredentialsBytes = 1 << 20

type credentialsFile struct {
	path   string
	parsed filecache.Cache[map[string]credentialEntry] // the file grows with the number of BMCs
}

type credentialEntry struct {
	Credential
	isAmbiguous bool // the file has different entries with this name
}

// NewCredentialsFile returns a [Credentials] backed by a JSON file:
//
//	{
//		"admin-client": {"username": "admin-client", "password": "…"},
//		"bmc/x3000c0s7b0": {"username": "root", "password": "…"}
//	}
//
// The file must be a regular file that only its owner can access (mode 0600 or stricter). Every
// lookup checks it for changes, so a new secret takes effect immediately. To update it, rename a
// new file over it rather than writing in place.
//
// Lookup errors: NotFound, Precondition (other users can read the file, or it is not a regular
// file), Invalid (the file is malformed), Denied, Unavailable.
func NewCredentialsFile(path string) Credentials { return &credentialsFile{path: path} }

// Credential returns the named credential, or NotFound. It returns Precondition if other users can
// read the file or it is not a regular file; NotFound, Denied or Unavailable if the file cannot be
// read; and Invalid if it is malformed.
func (c *credentialsFile) Credential(ctx context.Context, name string) (Credential, error) {
	cred, err := c.lookupCredential(ctx, name)
	return cred, Wrap(err, "")
}

func (c *credentialsFile) lookupCredential(ctx context.Context, name string) (Credential, error) {
	if err := ctx.Err(); err != nil {
		return Credential{}, err
	}

	entries, err := c.parsed.Get(c.path, func() (map[string]credentialEntry, bool, error) {
		entries, err := c.parseFile()
		return entries, true, err
	})
	e := entries[name]
	switch {
	case err != nil:
		return Credential{}, err
	case e.Password.Reveal() == "":
		return Credential{}, NotFound.Errorf("%s has no password for %q: add it", c.path, name)
	case e.isAmbiguous:
		return Credential{}, Invalid.Errorf("%s has different entries for %q: keep only one", c.path, name)
	case strings.ContainsRune(e.Username+e.Password.Reveal(), utf8.RuneError): // a wrong password can lock the account
		return Credential{}, Invalid.Errorf("%s has invalid characters in %q: save it as UTF-8", c.path, name)
	}
	return e.Credential, nil
}

func (c *credentialsFile) parseFile() (map[string]credentialEntry, error) {
	data, err := c.readFile()
	if err != nil {
		return nil, err
	}

	type login struct {
		Username string `json:"username"`
		Password string `json:"password"`
	}
	var last map[string]login
	if err := json.Unmarshal(data, &last); err != nil {
		return nil, Invalid.Errorf(
			`%s is not of the form {"name":{"username":"…","password":"…"}} (%s): correct it`, c.path,
			describeJSONErrorOffset(err))
	}

	// json.Unmarshal has kept only the last entry with each name. It has also checked the syntax.
	entries := map[string]credentialEntry{}
	decoder := json.NewDecoder(bytes.NewReader(data))
	for _, _ = decoder.Token(); decoder.More(); {
		var other login
		key, _ := decoder.Token()
		name, _ := key.(string)
		differs := decoder.Decode(&other) != nil || other != last[name]
		cred := Credential{Username: last[name].Username, Password: NewSecret(last[name].Password)}
		entries[name] = credentialEntry{cred, differs || entries[name].isAmbiguous}
	}
	return entries, nil
}

// describeJSONErrorOffset reports where decoding failed. The decoder's own error is not used,
// because it could quote a secret.
func describeJSONErrorOffset(err error) string {
	var syntax *json.SyntaxError
	var typ *json.UnmarshalTypeError
	switch {
	case errors.As(err, &syntax):
		return fmt.Sprintf("at byte %d", syntax.Offset)
	case errors.As(err, &typ):
		return fmt.Sprintf("at byte %d", typ.Offset)
	}
	return "it ends too early"
}

func (c *credentialsFile) readFile() ([]byte, error) {
	// Check the file before opening it, because opening a pipe blocks. Check it again afterwards,
	// because it may have been replaced in between.
	info, err := os.Stat(c.path)
	if err != nil {
		return nil, classifyFileError(err)
	}
	if err := c.checkPermissions(info); err != nil {
		return nil, classifyFileError(err)
	}

	f, err := os.Open(c.path)
	if err != nil {
		return nil, classifyFileError(err)
	}
	defer f.Close()
	info, err = f.Stat()
	if err != nil {
		return nil, classifyFileError(err)
	}
	if err := c.checkPermissions(info); err != nil {
		return nil, classifyFileError(err)
	}

	b, err := io.ReadAll(io.LimitReader(f, maxCredentialsBytes+1))
	if err != nil {
		return nil, classifyFileError(err)
	}
	if len(b) > maxCredentialsBytes {
		return nil, Invalid.Errorf("%s is larger than 1 MiB: check that it is the credentials file", c.path)
	}
	return textfile.Decode(b), nil
}

func (c *credentialsFile) checkPermissions(info fs.FileInfo) error {
	switch {
	case !info.Mode().IsRegular():
		return Precondition.Errorf("%s is not a regular file", c.path)
	case info.Mode().Perm()&0o077 != 0:
		return Precondition.Errorf(
			"%s can be read by others (mode %#o): chmod 600, and change the secrets in it", c.path, info.Mode().Perm())
	}
	return nil
}

// classifyFileError adds an error kind to a file system error.
func classifyFileError(err error) error {
	kind := Unavailable
	switch {
	case errors.As(err, new(*Error)):
		return err
	case errors.Is(err, fs.ErrNotExist):
		kind = NotFound
	case errors.Is(err, fs.ErrPermission):
		kind = Denied
	}
	return kind.Errorf("the credentials cannot be read: %w", err)
}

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
