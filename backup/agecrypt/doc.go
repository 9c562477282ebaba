// Package agecrypt encrypts backups with age (https://age-encryption.org/v1), before they are
// written to a [backup.Store]. A reader of the store learns when and of which host a backup was
// made, how large it is, and which requested paths did not exist, but not what is in it.
//
//	store := agecrypt.New(s3store.New(…), agecrypt.Config{
//		Recipients: []string{"age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p"}, // public keys
//		Identities: credentials, // hands out the private key under the name "age"
//	})
//	_, err := backup.Create(ctx, store, prefix, info, write) // sealed
//	_, err = backup.Verify(ctx, store, prefix)               // opened, hashed, parsed to its end
//
// Make keys with age-keygen(1). Without a private key, which age calls an identity, backups can be
// made, but neither verified nor restored. A rebuild then refuses to erase anything (I4), unless
// backup.AcceptSealed is given. Store the private key outside of the cluster. Better, use two
// recipients, and keep the second private key in a safe.
//
// Recipients and identities are age's own, X25519 ("age1…") and hybrid ("age1pq1…"); passphrases,
// SSH keys and plug-ins are not supported. A rotated key opens old backups as long as its identity
// stays in the credential, one per line. Backups that were made before encryption was set up are
// still read.
//
// Encryption does not prove who made an archive: everybody with write access to the store can add
// one. In an emergency, use the shell: age -d -i key archive-*.tar.zst | zstd -d | tar -t.
package agecrypt
