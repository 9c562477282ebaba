// Package passhash checks a password against its hash, argon2id (RFC 9106) or bcrypt.
// [github.com/ncnkit/lifecycle/bootsrv.Config] uses it to serve /install/password.
//
//	hash := lifecycle.NewSecret("$argon2id$v=19$m=65536,t=3,p=4$…")
//	checker := passhash.New(passhash.Config{Hash: hash})
//	server := bootsrv.New(bootsrv.Config{Password: checker.Check})
//
// Hashes have the form that the commands argon2 and htpasswd -B print. [Hash] returns a new hash.
package passhash
