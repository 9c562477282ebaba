package agecrypt_test

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"testing/fstest"
	"time"

	"filippo.io/age"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/agecrypt"
	"github.com/ncnkit/lifecycle/backup/dirstore"
)

// keyring is a lifecycle.Credentials that knows one key.
type keyring struct{ key lifecycle.Secret }

func (k keyring) Credential(context.Context, string) (lifecycle.Credential, error) {
	return lifecycle.Credential{Password: k.key}, nil
}

func ExampleNew() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "backups")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	key, err := age.GenerateX25519Identity() // as age-keygen does
	if err != nil {
		log.Fatal(err)
	}

	prefix := backup.Prefix("ncn-w001", time.Now(), "rebuild-7")
	info := backup.Info{Host: "ncn-w001", Run: "rebuild-7"}
	writeTar := func(_ context.Context, w io.Writer) (absent []string, err error) { // stands for tar on the node
		files := fstest.MapFS{"id_ed25519": {Mode: 0o600, Data: []byte("secret")}}
		archive := tar.NewWriter(w)
		return nil, errors.Join(archive.AddFS(files), archive.Close())
	}

	disk := dirstore.New(dirstore.Config{Dir: dir})
	sealing := agecrypt.Config{Recipients: []string{key.Recipient().String()}}
	if _, err := backup.Create(ctx, agecrypt.New(disk, sealing), prefix, info, writeTar); err != nil {
		log.Fatal(err)
	}

	_, err = backup.Verify(ctx, agecrypt.New(disk, sealing), prefix)
	fmt.Println("without the identity:", lifecycle.KindOf(err))

	sealing.Identities = keyring{lifecycle.NewSecret(key.String())}
	m, err := backup.Verify(ctx, agecrypt.New(disk, sealing), prefix)
	fmt.Println("with it:", m.Sealed.Algorithm, m.Entries[0].Path, err)
	// Output:
	// without the identity: precondition
	// with it: age-encryption.org/v1 id_ed25519 <nil>
}
