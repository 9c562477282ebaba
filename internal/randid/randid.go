// Package randid makes the IDs of jobs, rollouts and runs.
package randid

import (
	"crypto/rand"
	"fmt"
	"regexp"
	"strings"
	"time"
)

// New returns an ID that sorts by time, such as 20260102t150405-9f3c01ab.
func New(now time.Time) string {
	var b [4]byte
	_, _ = rand.Read(b[:]) // never fails
	return fmt.Sprintf("%s-%x", now.UTC().Format("20060102t150405"), b)
}

var (
	generatedID  = regexp.MustCompile(`^(\d{8}t\d{6}-[0-9a-f]{8}|[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12})$`)
	abbreviation = regexp.MustCompile(`^[0-9a-f]{8}[0-9a-ft-]*$`)
)

// MayBeAbbreviation reports whether short can abbreviate any ID. It needs at least 8 hexadecimal
// digits, so that a host name or a typing error does not match by chance.
func MayBeAbbreviation(short string) bool { return abbreviation.MatchString(short) }

// Abbreviates reports whether id has the form of [New] or is a UUID, and short is a prefix of it or
// its last part.
func Abbreviates(short, id string) bool {
	isPart := strings.HasPrefix(id, short) || strings.HasSuffix(id, "-"+short)
	return isPart && MayBeAbbreviation(short) && generatedID.MatchString(id)
}
