package agecrypt

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"io"
	"strings"

	"filippo.io/age"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
)

// algorithm is the name of this encryption in manifests.
const algorithm = "age-encryption.org/v1"

// recipientFingerprint returns the name of a recipient in manifests and errors: 16 hex digits of
// the SHA-256 of the public key as age-keygen(1) prints it.
func recipientFingerprint(recipient string) string {
	sum := sha256.Sum256([]byte(recipient))
	return hex.EncodeToString(sum[:8])
}

// Seal returns a writer that encrypts into w. Errors: Invalid for missing, malformed or
// incompatible recipients.
func (s *sealer) Seal(_ context.Context, w io.Writer) (io.WriteCloser, backup.Sealing, error) {
	recipients, sealing, err := parseRecipients(s.cfg.Recipients)
	if err != nil {
		return nil, backup.Sealing{}, lifecycle.Wrap(err, "")
	}
	out, err := age.Encrypt(w, recipients...)
	return out, sealing, lifecycle.Wrap(err, "")
}

// CheckRecipients returns an Invalid error if a store would refuse these public keys.
func CheckRecipients(recipients []string) error {
	_, _, err := parseRecipients(recipients)
	return lifecycle.Wrap(err, "")
}

func parseRecipients(recipients []string) ([]age.Recipient, backup.Sealing, error) {
	sealing := backup.Sealing{Algorithm: algorithm}
	if len(recipients) == 0 {
		return nil, sealing, lifecycle.Invalid.Errorf(
			"Recipients is empty: add the public keys that may decrypt the backup")
	}

	var all []age.Recipient
	for i, text := range recipients {
		parsed, err := age.ParseRecipients(strings.NewReader(text))
		isOneKey := err == nil && len(parsed) == 1 && strings.TrimSpace(text) == text
		if !isOneKey {
			// Show neither the text nor age's error, because the text may be a private key by
			// mistake.
			return nil, sealing, lifecycle.Invalid.Errorf(
				`Recipients[%d] is not an age public key: expected "age1…" or "age1pq1…", as age-keygen prints it`, i)
		}
		all = append(all, parsed...)
		sealing.Recipients = append(sealing.Recipients, recipientFingerprint(text))
	}

	if _, err := age.Encrypt(io.Discard, all...); err != nil {
		return nil, sealing, lifecycle.Invalid.Errorf(
			"Recipients are incompatible: use either hybrid keys (age1pq1…) or X25519 keys, not both: %w", err)
	}
	return all, sealing, nil
}
