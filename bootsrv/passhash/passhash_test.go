package passhash_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/bcrypt"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/passhash"
)

var _ bootsrv.PasswordCheck = (*passhash.Checker)(nil).Check

func makeArgon2Hash(t *testing.T, password string) lifecycle.Secret {
	t.Helper()
	h, err := passhash.Hash(lifecycle.NewSecret(password))
	require.NoError(t, err)
	return h
}

func makeBcryptHash(t *testing.T, password string) lifecycle.Secret {
	t.Helper()
	h, err := bcrypt.GenerateFromPassword([]byte(password), bcrypt.MinCost)
	require.NoError(t, err)
	return lifecycle.NewSecret(string(h))
}

func TestCheck(t *testing.T) {
	long := strings.Repeat("x", 72)
	tests := []struct {
		name  string
		hash  lifecycle.Secret
		right string
		wrong []string
	}{
		{
			name:  "argon2id",
			hash:  makeArgon2Hash(t, "Tr0ub4dor&3"),
			right: "Tr0ub4dor&3",
			wrong: []string{"", "tr0ub4dor&3", "Tr0ub4dor&3 ", "\x00"},
		},
		{
			name:  "bcrypt",
			hash:  makeBcryptHash(t, "Tr0ub4dor&3"),
			right: "Tr0ub4dor&3",
			wrong: []string{"", "tr0ub4dor&3", "Tr0ub4dor&3\x00"},
		},
		{
			name:  "bcrypt, long",
			hash:  makeBcryptHash(t, long),
			right: long,
			wrong: []string{long + "y", long[1:], strings.Repeat("x", 4096)},
		},
		{
			name:  "bcrypt of PHP",
			hash:  lifecycle.NewSecret(strings.Replace(makeBcryptHash(t, "pw").Reveal(), "$2a$", "$2y$", 1)),
			right: "pw",
			wrong: []string{"wp"},
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			c := passhash.New(passhash.Config{Hash: tt.hash})

			ok, err := c.Check(t.Context(), lifecycle.NewSecret(tt.right))
			require.NoError(t, err)
			require.True(t, ok)

			for _, wrong := range tt.wrong {
				ok, err := c.Check(t.Context(), lifecycle.NewSecret(wrong))
				require.NoError(t, err)
				require.False(t, ok, "%q", wrong)
			}
		})
	}
}

// A hash of the reference implementation: its README prints it for "password" and the salt
// "somesalt".
func TestCheckAcceptsReferenceHash(t *testing.T) {
	c := passhash.New(passhash.Config{
		Hash: lifecycle.NewSecret(
			"$argon2id$v=19$m=65536,t=2,p=1$c29tZXNhbHQ$CTFhFdXPJO1aFaMaO6Mm5c8y7cJHAph8ArZWb2GRPPc"),
	})

	ok, err := c.Check(t.Context(), lifecycle.NewSecret("password"))

	require.NoError(t, err)
	require.True(t, ok)
}

// A malformed hash accepts no password, and does not appear in errors.
func TestMalformedHashes(t *testing.T) {
	sum := "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"
	hashs := []string{
		"", "plain", "-1", "$", "$argon2i$v=19$m=64,t=1,p=1$c2FsdHNhbHQ$" + sum,
		"$argon2id$v=16$m=64,t=1,p=1$c2FsdHNhbHQ$" + sum, "$argon2id$m=64,t=1,p=1$c2FsdHNhbHQ$" + sum,
		"$argon2id$v=19$m=9999999,t=1,p=1$c2FsdHNhbHQ$" + sum, "$argon2id$v=19$m=64,t=0,p=1$c2FsdHNhbHQ$" + sum,
		"$argon2id$v=19$m=64,t=1,p=0$c2FsdHNhbHQ$" + sum, "$argon2id$v=19$m=64,t=1,p=256$c2FsdHNhbHQ$" + sum,
		"$argon2id$v=19$m=64,t=1,p=9$c2FsdHNhbHQ$" + sum, "$argon2id$v=19$m=64,t=65,p=1$c2FsdHNhbHQ$" + sum,
		"$argon2id$v=19$t=1,m=64,p=1$c2FsdHNhbHQ$" + sum, "$argon2id$v=19$m=64,t=1,p=1$$" + sum,
		"$argon2id$v=19$m=64,t=1,p=1$c2FsdHNhbHQ$", "$argon2id$v=19$m=64,t=1,p=1$c2FsdHNhbHQ$AAAA",
		"$argon2id$v=19$m=64,t=1,p=1$c2FsdHNhbHQ$" + sum + "$", "$argon2id$v=19$m=64,t=1,p=1$c2FsdHNhbHQ$!" + sum,
		"$2b$", "$2b$31$" + strings.Repeat("A", 53), "$2b$10$" + strings.Repeat("A", 52),
		"$2b$10$" + strings.Repeat("A", 54), "$1$abc$def", "$6$salt$hash",
	}
	for _, hash := range hashs {
		t.Run(fmt.Sprintf("%.60q", hash), func(t *testing.T) {
			c := passhash.New(passhash.Config{Hash: lifecycle.NewSecret(hash)})

			for _, password := range []string{"", "x", hash} {
				ok, err := c.Check(t.Context(), lifecycle.NewSecret(password))
				require.False(t, ok, "%q", hash)
				require.Equal(t, lifecycle.Invalid, lifecycle.KindOf(err), "%q: %v", hash, err)
				if len(hash) > 2 {
					require.NotContains(t, err.Error(), hash)
				}
			}
		})
	}

	t.Run("an empty password cannot be hashed", func(t *testing.T) {
		_, err := passhash.Hash(lifecycle.Secret{})
		require.Equal(t, lifecycle.Invalid, lifecycle.KindOf(err))
	})
}

func TestCheckWithCanceledContext(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	ok, err := passhash.New(passhash.Config{Hash: makeArgon2Hash(t, "x")}).Check(ctx, lifecycle.NewSecret("x"))

	require.False(t, ok)
	require.Equal(t, lifecycle.Canceled, lifecycle.KindOf(err), "%v", err)
}

// Concurrent checks are limited, and a check that waits too long gets an error.
func TestConcurrentChecksAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := passhash.New(passhash.Config{Hash: makeBcryptHash(t, "x"), MaxConcurrent: 1})
		release := passhash.AcquireSlot(c)

		began := time.Now()
		_, err := c.Check(t.Context(), lifecycle.NewSecret("x"))
		require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "%v", err)
		require.Equal(t, 5*time.Second, time.Since(began))

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err = c.Check(ctx, lifecycle.NewSecret("x"))
		require.Equal(t, lifecycle.Timeout, lifecycle.KindOf(err), "%v", err)

		release()
		ok, err := c.Check(t.Context(), lifecycle.NewSecret("x"))
		require.NoError(t, err)
		require.True(t, ok)
	})
}

func FuzzCheck(f *testing.F) {
	f.Add("$argon2id$v=19$m=64,t=1,p=1$c2FsdHNhbHQ$AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA", "x")
	f.Add("$2b$04$"+strings.Repeat("A", 53), "x")

	f.Fuzz(func(t *testing.T, hash, password string) {
		isCostlyArgon2 := strings.Contains(hash, "m=") && !strings.Contains(hash, "m=64,t=1,p=1$")
		isCostlyBcrypt := strings.HasPrefix(hash, "$2") && !strings.Contains(hash, "$04$")
		if isCostlyArgon2 || isCostlyBcrypt {
			return
		}
		checker := passhash.New(passhash.Config{Hash: lifecycle.NewSecret(hash)})

		ok, err := checker.Check(t.Context(), lifecycle.NewSecret(password))

		if ok {
			require.NoError(t, err)
			require.NotEmpty(t, password)
		}
	})
}
