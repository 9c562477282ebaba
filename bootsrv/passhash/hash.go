package passhash

import (
	"crypto/rand"
	"crypto/subtle"
	"encoding/base64"
	"fmt"
	"strconv"
	"strings"

	"golang.org/x/crypto/argon2"
	"golang.org/x/crypto/bcrypt"

	"github.com/ncnkit/lifecycle"
)

// Limits for the cost of a hash: about a second, and at most 1 GiB of memory.
const (
	maxMemory  = 1 << 20 // KiB
	maxTime    = 64      // passes
	maxThreads = 64
	maxBcrypt  = 16 // cost; each step doubles the time
)

// passwordHash is a password's hash.
type passwordHash interface {
	matchesPassword(password lifecycle.Secret) bool
}

// parseHash parses a hash. The errors never contain the hash.
func parseHash(text string) (passwordHash, error) {
	switch {
	case text == "":
		return nil, invalidHashErrorf("is empty: create one with ncnctl bootsrv hash (in Go, passhash.Hash)")
	case strings.HasPrefix(text, "$argon2id$"):
		return parseArgon2(text)
	case strings.HasPrefix(text, "$2a$"), strings.HasPrefix(text, "$2b$"), strings.HasPrefix(text, "$2y$"):
		return parseBcrypt(text)
	}
	return nil, invalidHashErrorf("is neither argon2id nor bcrypt: create one with ncnctl bootsrv hash" +
		" (in Go, passhash.Hash)")
}

func invalidHashErrorf(format string, args ...any) error {
	return lifecycle.Invalid.Errorf("the password's hash "+format, args...)
}

// bcryptHash is a bcrypt hash.
type bcryptHash []byte

func parseBcrypt(text string) (passwordHash, error) {
	cost, err := bcrypt.Cost([]byte(text))
	if err != nil || len(text) != 60 {
		return nil, invalidHashErrorf("is not a complete bcrypt hash: copy it again")
	}
	if cost > maxBcrypt {
		return nil, invalidHashErrorf("has too high a cost: use a bcrypt cost of at most %d", maxBcrypt)
	}
	return bcryptHash(text), nil
}

// matchesPassword refuses passwords of more than 72 bytes, because bcrypt ignores the rest.
func (h bcryptHash) matchesPassword(password lifecycle.Secret) bool {
	given := []byte(password.Reveal())
	fits := len(given) <= 72
	if !fits {
		given = given[:72]
	}
	return bcrypt.CompareHashAndPassword(h, given) == nil && fits && len(given) > 0
}

// argon2Hash is an argon2id hash, by the string format of the Password Hashing Competition.
type argon2Hash struct {
	memory, time uint32 // KiB, passes
	threads      uint8
	salt, sum    []byte
}

func parseArgon2(text string) (passwordHash, error) {
	parts := strings.Split(text, "$")
	if len(parts) != 6 || parts[2] != "v=19" {
		return nil, invalidHashErrorf("is not a complete argon2id hash of version 19: copy it again")
	}

	values, ok := parseArgon2Params(parts[3])
	if !ok {
		return nil, invalidHashErrorf("has other argon2id parameters than m=…,t=…,p=…")
	}
	memory, passes, threads := values[0], values[1], values[2]
	passesOK := passes >= 1 && passes <= maxTime
	threadsOK := threads >= 1 && threads <= maxThreads
	memoryOK := memory >= 8*threads && memory <= maxMemory
	if !passesOK || !threadsOK || !memoryOK {
		return nil, invalidHashErrorf("has a cost out of range: use up to %d KiB, %d passes, %d threads", maxMemory,
			maxTime, maxThreads)
	}

	strict := base64.RawStdEncoding.Strict()
	salt, saltErr := strict.DecodeString(parts[4])
	sum, sumErr := strict.DecodeString(parts[5])
	saltOK := saltErr == nil && len(salt) >= 8 && len(salt) <= 64
	sumOK := sumErr == nil && len(sum) >= 16 && len(sum) <= 64
	if !saltOK || !sumOK {
		return nil, invalidHashErrorf("is not a complete argon2id hash: copy it again")
	}

	return &argon2Hash{memory: uint32(memory), time: uint32(passes), threads: uint8(threads), salt: salt, sum: sum}, nil
}

// parseArgon2Params parses "m=65536,t=3,p=4".
func parseArgon2Params(text string) (values [3]uint64, ok bool) {
	fields := strings.Split(text, ",")
	if len(fields) != 3 {
		return values, false
	}

	for i, name := range []string{"m=", "t=", "p="} {
		digits, found := strings.CutPrefix(fields[i], name)
		n, err := strconv.ParseUint(digits, 10, 32)
		if !found || err != nil {
			return values, false
		}
		values[i] = n
	}
	return values, true
}

func (h *argon2Hash) matchesPassword(password lifecycle.Secret) bool {
	given := []byte(password.Reveal())
	sum := argon2.IDKey(given, h.salt, h.time, h.memory, h.threads, uint32(len(h.sum)))
	return subtle.ConstantTimeCompare(sum, h.sum) == 1 && len(given) > 0
}

// Hash returns the argon2id hash of a password, with the second recommended parameter set of RFC
// 9106 section 4: 64 MiB, 3 passes, 4 threads. Error: Invalid for an empty password.
func Hash(password lifecycle.Secret) (lifecycle.Secret, error) {
	if password.IsZero() {
		return lifecycle.Secret{}, lifecycle.Invalid.Errorf("the password is empty: choose one")
	}

	salt := make([]byte, 16)
	_, _ = rand.Read(salt) // never fails
	sum := argon2.IDKey([]byte(password.Reveal()), salt, 3, 64<<10, 4, 32)
	text := base64.RawStdEncoding.EncodeToString
	return lifecycle.NewSecret(fmt.Sprintf("$argon2id$v=19$m=65536,t=3,p=4$%s$%s", text(salt), text(sum))), nil
}
