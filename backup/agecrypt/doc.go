// Package agecrypt encrypts backups with age (https://age-encryption.org/v1), before they are
// written to a [backup.Store]. Anyone who can read the store can see each backup's host, time and
// size, and which requested paths did not exist, but not its contents.
//
//	store := agecrypt.New(s3store.New(…), agecrypt.Config{
//		Recipients: []string{"age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p"}, // public keys
//		Identities: credentials, // provides the private key under the name "age"
//	})
//	_, err := backup.Create(ctx, store, prefix, info, write) // encrypted
//	_, err = backup.Verify(ctx, store, prefix)               // decrypted, hashed and fully parsed
//
// Generate keys with age-keygen(1). Without a private key, which age calls an identity, backups can
// be created, but neither verified nor restored. A rebuild then refuses to erase anything,
// unless backup.AcceptSealed is given. Store the private key outside of the cluster. Better, use
// two recipients, and keep the second private key in a safe.
//
// Only age's native X25519 ("age1…") and hybrid ("age1pq1…") keys are accepted; passphrases, SSH
// keys and plug-ins are not supported. After a key rotation, old backups can be decrypted as long
// as the old identity stays in the credential, one per line. Backups from before encryption was set
// up remain readable.
//
// Encryption does not authenticate an archive's author: anyone with write access to the store can
// add one. In an emergency, use the shell: age -d -i key archive-*.tar.zst | zstd -d | tar -t.
package agecrypt
