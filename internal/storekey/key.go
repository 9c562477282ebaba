// Package storekey manages the age key that "ncnctl init-store" generates for a backup store.
//
// The private key is in a file on the controller. Because that machine may be lost, the store holds
// a copy encrypted for each of the site's SSH keys. This exposes nothing new, because the holder of
// an SSH key can already read the same files on the nodes. The public key in the store is
// authoritative: a private key is used only if it matches.
package storekey

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"

	"filippo.io/age"
	"filippo.io/age/agessh"
	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/internal/textfile"
)

// FileName is the name of the private key's file, next to the site file.
const FileName = "backup.key"

const recipientObject = "backup-key/recipient"

// ErrUntestable means that the SSH key is unusable for decryption, so the copy cannot be tested.
const ErrUntestable = lifecycle.Sentinel("the SSH key cannot open a copy of the key")

// Key locates the key of a store, which need not have one yet.
type Key struct {
	Store backup.Store // not encrypting
	File  string       // path of the private key
	// ReadSSHKey returns the site's private SSH key, and the content of its .pub file or nil.
	ReadSSHKey func(context.Context) (private, public []byte, err error)
}

// readRecipient returns the store's public key, or NotFound.
func (k Key) readRecipient(ctx context.Context) (string, error) {
	text, err := k.readObject(ctx, recipientObject)
	return strings.TrimSpace(string(text)), err
}

func (k Key) readObject(ctx context.Context, name string) ([]byte, error) {
	body, err := k.Store.Get(ctx, name)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	text, err := io.ReadAll(io.LimitReader(body, 64<<10))
	if err != nil {
		return nil, lifecycle.Unavailable.Errorf("reading %s from the store: %w", name, err)
	}
	return text, nil
}

// load returns the store's private key, from the file or else from the copy. The error is NotFound
// if the store has no key, or if neither place provides it.
func (k Key) load(ctx context.Context) (*age.X25519Identity, error) {
	recipient, err := k.readRecipient(ctx)
	if err != nil {
		return nil, err
	}
	key, fileErr := k.readFile(recipient)
	if fileErr == nil {
		return key, nil
	}

	key, err = k.openCopy(ctx, recipient)
	if errors.Is(err, ErrUntestable) || errors.Is(err, lifecycle.Precondition) {
		return nil, lifecycle.NotFound.Errorf("this controller does not have the key of the backup store (%s; %s); "+
			"copy %s from another controller, or, if it is lost, set encrypt.recipients to a key of your own",
			fileErr.Error(), err.Error(), FileName)
	}
	return key, err
}

// readFile returns the key in the file. It must belong to recipient, unless that is empty.
func (k Key) readFile(recipient string) (*age.X25519Identity, error) {
	text, err := textfile.Read(k.File)
	if err != nil {
		return nil, lifecycle.Precondition.Errorf("%w", err)
	}
	if key := findKey(bytes.NewReader(text), recipient); key != nil {
		return key, nil
	}
	return nil, lifecycle.Precondition.Errorf("%s is not a key for this store; move it away", k.File)
}

// findKey returns the key for recipient in an age identity file, or nil. Any key matches "".
func findKey(file io.Reader, recipient string) *age.X25519Identity {
	keys, _ := age.ParseIdentities(file) // the error might quote a key
	for _, key := range keys {
		key, ok := key.(*age.X25519Identity)
		if !ok {
			continue
		}
		if recipient == "" || key.Recipient().String() == recipient {
			return key
		}
	}
	return nil
}

// sshKey is the site's SSH key, as age uses it.
type sshKey struct {
	public    string // as in authorized_keys
	recipient age.Recipient
	identity  age.Identity // nil if the key has a passphrase
}

// copyName depends on both keys, so that programs that initialize a store at once do not collide.
func (s sshKey) copyName(recipient string) string {
	return fmt.Sprintf("backup-key/%.8x.age", sha256.Sum256([]byte(recipient+" "+s.public)))
}

// loadSSHKey refuses a key that is only in an agent, because an agent signs, but cannot decrypt.
func (k Key) loadSSHKey(ctx context.Context) (s sshKey, err error) {
	private, publicFile, err := k.ReadSSHKey(ctx)
	if err != nil {
		return s, err
	}

	var public ssh.PublicKey
	signer, err := ssh.ParsePrivateKey(private)
	if locked, ok := errors.AsType[*ssh.PassphraseMissingError](err); ok {
		if public = locked.PublicKey; public == nil { // the older PEM format encrypts it too
			public, _, _, _, _ = ssh.ParseAuthorizedKey(publicFile)
		}
	} else if err == nil {
		public = signer.PublicKey()
		s.identity, _ = agessh.ParseIdentity(private) // fails for the same types as ParseRecipient
	}
	if public == nil {
		return s, fmt.Errorf("%w: ssh.key is not a private key file", ErrUntestable)
	}

	s.public = strings.TrimSpace(string(ssh.MarshalAuthorizedKey(public)))
	if s.recipient, err = agessh.ParseRecipient(s.public); err != nil {
		return s, fmt.Errorf("%w: it is neither Ed25519 nor RSA of at least 2048 bits", ErrUntestable)
	}
	return s, nil
}

// openCopy decrypts the copy for the site's SSH key, in memory. The error is Precondition if the
// copy is missing or damaged.
func (k Key) openCopy(ctx context.Context, recipient string) (*age.X25519Identity, error) {
	login, err := k.loadSSHKey(ctx)
	if err != nil {
		return nil, err
	}
	name := login.copyName(recipient)
	sealed, err := k.readObject(ctx, name)
	switch {
	case errors.Is(err, lifecycle.NotFound):
		return nil, lifecycle.Precondition.Errorf("the store has no copy of its key for this SSH key; "+
			"run ncnctl init-store with %s next to the site file", FileName)
	case err != nil:
		return nil, err
	case login.identity == nil:
		return nil, fmt.Errorf("%w without its passphrase; to decrypt the store's copy, run age -d -i SSH_KEY %s",
			ErrUntestable, name)
	}

	if plain, err := age.Decrypt(bytes.NewReader(sealed), login.identity); err == nil {
		if key := findKey(plain, recipient); key != nil {
			return key, nil
		}
	}
	return nil, lifecycle.Precondition.Errorf("the key's copy %s in the store is damaged; "+
		"delete it, and run ncnctl init-store with %s next to the site file", name, FileName)
}

// Check tests the file, if it exists, and the copy for the site's SSH key. Errors: NotFound if the
// store has no key, [ErrUntestable] if the file is good, Precondition, and those of the store.
func (k Key) Check(ctx context.Context) error {
	recipient, err := k.readRecipient(ctx)
	if err != nil {
		return err
	}
	_, fileErr := k.readFile(recipient)
	if fileErr != nil && !errors.Is(fileErr, fs.ErrNotExist) {
		return fileErr
	}
	if _, err := k.require(ctx); err != nil {
		return err
	}
	_, err = k.openCopy(ctx, recipient)
	return err
}

// require is load for a caller that cannot go on without the key.
func (k Key) require(ctx context.Context) (*age.X25519Identity, error) {
	key, err := k.load(ctx)
	if errors.Is(err, lifecycle.NotFound) {
		return nil, lifecycle.Precondition.Errorf("%s", err.Error())
	}
	return key, err
}
