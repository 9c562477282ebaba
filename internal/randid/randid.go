// Package randid makes the IDs of jobs, rollouts and runs.
package randid

import (
	"crypto/rand"
	"fmt"
	"time"
)

// New returns an ID that sorts by time, such as 20260102t150405-9f3c01ab.
func New(now time.Time) string {
	var b [4]byte
	_, _ = rand.Read(b[:]) // never fails
	return fmt.Sprintf("%s-%x", now.UTC().Format("20060102t150405"), b)
}
