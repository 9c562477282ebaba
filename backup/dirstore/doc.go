// Package dirstore stores backups in a local directory, on the machine that runs the maintenance or
// on a file system that it mounts. The directory must not be on a node that will be wiped.
//
//	store := dirstore.New(dirstore.Config{Dir: "/srv/backups"})
//	m, err := backup.Create(ctx, store, prefix, info, write)
//
// Objects are plain files whose path is their key, so that zstd and tar can read them in an
// emergency. Only their owner has access (files 0600, directories 0700). An object appears under
// its name only when it is complete and synced to disk, and is never replaced. The file system must
// support hard links.
package dirstore
