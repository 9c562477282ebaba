// Package backup saves the files of a node before its disks are erased, and restores them
// afterwards. [Verify] checks that a backup can be read back: the caller must call it before
// anything is erased.
//
// A backup consists of two objects in a [Store]: the archive, archive-<id>.tar.zst, and
// manifest.json. The manifest is written last, and lists the content of the archive. Without a
// manifest, a backup is incomplete and ignored. Files are restored only after the whole archive was
// checked.
//
//	store := dirstore.New(dirstore.Config{Dir: "/backups"})
//	prefix := backup.Prefix("ncn-w001", time.Now(), runID)
//	info := backup.Info{Host: "ncn-w001", XName: "x3000c0s7b0n0", Run: runID}
//	_, err := backup.Create(ctx, store, prefix, info, func(ctx context.Context, w io.Writer) ([]string, error) {
//		return absent, tarOnNode(ctx, w) // streams a plain tar
//	})
//	if err != nil {
//		return err
//	}
//	if _, err := backup.Verify(ctx, store, prefix); err != nil {
//		return err // do not wipe
//	}
//	// … wipe and rebuild the node …
//	_, err = backup.Restore(ctx, store, prefix, func(ctx context.Context, tar io.Reader, m backup.Manifest) error {
//		return untarOnNode(ctx, tar)
//	})
//
// [Extract] unpacks a backup into a directory for inspection. [List] and [Latest] find backups.
// [Remove] removes one backup, and [ApplyRetentionPolicy] all that a policy does not keep, but
// never the last good one. [InitStore] gives a store an identity, by which [StoreID] distinguishes
// it from an empty or foreign one. Archives of any size need only some tens of MiB of memory.
//
// An archive that would be harmful to unpack is refused: [Create] lists the checks.
//
// Examples: ExampleCreate, ExampleRestore and ExampleApplyRetentionPolicy.
//
// # Stores
//
// Archives contain secrets: keep the store private, or encrypt them with package agecrypt.
// [RequireEncryption] makes a store reject unencrypted archives. Package dirstore stores backups in
// a local directory, package s3store in S3. Package backuptest tests implementations of Store.
package backup
