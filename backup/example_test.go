package backup_test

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

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/dirstore"
)

// Store a backup, and read it back before anything is erased.
func ExampleCreate() {
	ctx := context.Background()
	storeDir, err := os.MkdirTemp("", "backups")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(storeDir)
	store := dirstore.New(dirstore.Config{Dir: storeDir}) // or s3store.New

	writeTar := func(_ context.Context, w io.Writer) (absent []string, err error) { // stands for tar on the node
		files := fstest.MapFS{"motd": {Mode: 0o644, Data: []byte("welcome\n")}}
		archive := tar.NewWriter(w)
		return nil, errors.Join(archive.AddFS(files), archive.Close())
	}
	prefix := backup.Prefix("ncn-w001", time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC), "rebuild-7")
	info := backup.Info{Host: "ncn-w001", Run: "rebuild-7"}
	if _, err := backup.Create(ctx, store, prefix, info, writeTar); err != nil {
		log.Fatal(err)
	}

	manifest, err := backup.Verify(ctx, store, prefix)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(prefix)
	fmt.Println(manifest.Entries[0].Path, manifest.Entries[0].Size)
	// Output:
	// ncn-backups/ncn-w001/20260304T050607Z-rebuild-7
	// motd 8
}

// Verify detects a backup whose archive has been lost.
func ExampleVerify() {
	ctx := context.Background()
	storeDir, err := os.MkdirTemp("", "backups")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(storeDir)
	store := dirstore.New(dirstore.Config{Dir: storeDir}) // or s3store.New

	writeTar := func(_ context.Context, w io.Writer) (absent []string, err error) { // stands for tar on the node
		files := fstest.MapFS{"motd": {Mode: 0o644, Data: []byte("welcome\n")}}
		archive := tar.NewWriter(w)
		return nil, errors.Join(archive.AddFS(files), archive.Close())
	}
	prefix := backup.Prefix("ncn-w001", time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC), "rebuild-7")
	info := backup.Info{Host: "ncn-w001", Run: "rebuild-7"}
	if _, err := backup.Create(ctx, store, prefix, info, writeTar); err != nil {
		log.Fatal(err)
	}

	m, err := backup.Verify(ctx, store, prefix)
	fmt.Println(len(m.Entries), err)

	if err := store.Delete(ctx, prefix+"/"+m.Archive); err != nil {
		log.Fatal(err)
	}
	_, err = backup.Verify(ctx, store, prefix)
	fmt.Println(errors.Is(err, lifecycle.Precondition))
	// Output:
	// 1 <nil>
	// true
}

// Pass the files of a verified backup to a function that unpacks them.
func ExampleRestore() {
	ctx := context.Background()
	storeDir, err := os.MkdirTemp("", "backups")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(storeDir)
	store := dirstore.New(dirstore.Config{Dir: storeDir}) // or s3store.New

	writeTar := func(_ context.Context, w io.Writer) (absent []string, err error) { // stands for tar on the node
		files := fstest.MapFS{"motd": {Mode: 0o644, Data: []byte("welcome\n")}}
		archive := tar.NewWriter(w)
		return nil, errors.Join(archive.AddFS(files), archive.Close())
	}
	prefix := backup.Prefix("ncn-w001", time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC), "rebuild-7")
	info := backup.Info{Host: "ncn-w001", Run: "rebuild-7"}
	if _, err := backup.Create(ctx, store, prefix, info, writeTar); err != nil {
		log.Fatal(err)
	}

	_, err = backup.Restore(ctx, store, prefix, func(_ context.Context, r io.Reader, _ backup.Manifest) error {
		tr := tar.NewReader(r) // a real sink runs tar -x on the node, with r as its standard input
		for {
			h, err := tr.Next()
			if err == io.EOF {
				return nil
			}
			if err != nil {
				return err
			}
			fmt.Println("restoring", h.Name)
		}
	})
	if err != nil {
		log.Fatal(err)
	}
	// Output: restoring motd
}

// Rehearse a restore by unpacking a backup into a local directory.
func ExampleExtract() {
	ctx := context.Background()
	storeDir, err := os.MkdirTemp("", "backups")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(storeDir)
	store := dirstore.New(dirstore.Config{Dir: storeDir}) // or s3store.New

	writeTar := func(_ context.Context, w io.Writer) (absent []string, err error) { // stands for tar on the node
		files := fstest.MapFS{"motd": {Mode: 0o644, Data: []byte("welcome\n")}}
		archive := tar.NewWriter(w)
		return nil, errors.Join(archive.AddFS(files), archive.Close())
	}
	prefix := backup.Prefix("ncn-w001", time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC), "rebuild-7")
	info := backup.Info{Host: "ncn-w001", Run: "rebuild-7"}
	if _, err := backup.Create(ctx, store, prefix, info, writeTar); err != nil {
		log.Fatal(err)
	}

	scratch, err := os.MkdirTemp("", "rehearsal")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(scratch)

	written, err := backup.Extract(ctx, store, prefix, scratch)
	if err != nil {
		log.Fatal(err)
	}
	for _, e := range written {
		content, err := os.ReadFile(scratch + "/" + e.Path)
		fmt.Printf("%s: %s%v\n", e.Path, content, err)
	}
	// Output:
	// motd: welcome
	// <nil>
}

// Find the newest backup of a node.
func ExampleLatest() {
	ctx := context.Background()
	storeDir, err := os.MkdirTemp("", "backups")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(storeDir)
	store := dirstore.New(dirstore.Config{Dir: storeDir}) // or s3store.New

	writeTar := func(_ context.Context, w io.Writer) (absent []string, err error) { // stands for tar on the node
		files := fstest.MapFS{"motd": {Mode: 0o644, Data: []byte("welcome\n")}}
		archive := tar.NewWriter(w)
		return nil, errors.Join(archive.AddFS(files), archive.Close())
	}
	prefix := backup.Prefix("ncn-w001", time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC), "rebuild-7")
	info := backup.Info{Host: "ncn-w001", Run: "rebuild-7"}
	if _, err := backup.Create(ctx, store, prefix, info, writeTar); err != nil {
		log.Fatal(err)
	}

	latest, err := backup.Latest(ctx, store, "ncn-w001")
	fmt.Println(latest.Run, latest.Time, err)

	_, err = backup.Latest(ctx, store, "ncn-w002")
	fmt.Println(err)
	// Output:
	// rebuild-7 2026-03-04 05:06:07 +0000 UTC <nil>
	// ncn-w002: there is no complete backup of ncn-w002: take a backup first
}

// Keep the two newest backups of a node, and remove the others.
func ExampleApplyRetentionPolicy() {
	ctx := context.Background()
	storeDir, err := os.MkdirTemp("", "backups")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(storeDir)
	store := dirstore.New(dirstore.Config{Dir: storeDir}) // or s3store.New

	writeTar := func(_ context.Context, w io.Writer) (absent []string, err error) { // stands for tar on the node
		files := fstest.MapFS{"motd": {Mode: 0o644, Data: []byte("welcome\n")}}
		archive := tar.NewWriter(w)
		return nil, errors.Join(archive.AddFS(files), archive.Close())
	}
	for _, day := range []int{4, 5, 6} {
		prefix := backup.Prefix("ncn-w001", time.Date(2026, 3, day, 5, 6, 7, 0, time.UTC), "rebuild-8")
		_, err := backup.Create(ctx, store, prefix, backup.Info{Host: "ncn-w001", Run: "rebuild-8"}, writeTar)
		if err != nil {
			log.Fatal(err)
		}
	}

	_, err = backup.ApplyRetentionPolicy(ctx, store, "ncn-w001", backup.RetentionPolicy{})
	fmt.Println(err)

	all, err := backup.ApplyRetentionPolicy(ctx, store, "ncn-w001", backup.RetentionPolicy{KeepLast: 2})
	for _, b := range all {
		fmt.Println(b.Time.Format(time.DateOnly), b.Condition, b.Removed, b.Reason)
	}
	fmt.Println(err)
	// Output:
	// ncn-w001: the retention policy selects nothing: set KeepLast, KeepWithin, DropDamaged or DropUnfinished
	// 2026-03-06 good false newest good backup
	// 2026-03-05 good false among the newest backups to keep
	// 2026-03-04 good true newer good backups exist
	// <nil>
}
