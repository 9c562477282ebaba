package backup

import (
	"crypto/rand"
	"regexp"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
)

const (
	rootPrefix         = "ncn-backups"
	timeLayout         = "20060102T150405Z"
	manifestName       = "/manifest.json"
	defaultArchiveName = "archive.tar.zst" // for manifests that name no archive
)

// archiveNamePattern matches the names of archives beneath the prefix. Each attempt at a backup
// uses a new name, so that simultaneous attempts do not disturb each other. The one manifest names
// the valid archive.
var archiveNamePattern = regexp.MustCompile(`^archive(-[A-Z2-7]{26})?\.tar\.zst$`)

func newArchiveName() string { return "archive-" + rand.Text() + ".tar.zst" }

var runNamePattern = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,127}$`)

// Prefix returns the key prefix of the backup that run takes of host at time t:
// "ncn-backups/<host>/<UTC time>-<run>". The time is precise to the second. Functions that take the
// prefix reject a host that is not a node name, and a run that is not 1 to 128 letters, digits,
// ".", "_" and "-".
func Prefix(host string, t time.Time, run string) string {
	return rootPrefix + "/" + host + "/" + t.UTC().Format(timeLayout) + "-" + run
}

// parsedPrefix holds the parts of a backup's prefix.
type parsedPrefix struct {
	host string
	time time.Time
	run  string
}

func parsePrefix(prefix string) (parsedPrefix, error) {
	parts := strings.Split(prefix, "/")
	if len(parts) != 3 {
		return parsedPrefix{}, newInvalidPrefixError(prefix)
	}

	host := parts[1]
	stamp, run, _ := strings.Cut(parts[2], "-")
	t, err := time.Parse(timeLayout, stamp)
	if err != nil {
		return parsedPrefix{}, newInvalidPrefixError(prefix)
	}

	hasValidNames := lifecycle.CheckName(host) == nil && runNamePattern.MatchString(run)
	if !hasValidNames || Prefix(host, t, run) != prefix {
		return parsedPrefix{}, newInvalidPrefixError(prefix)
	}
	return parsedPrefix{host: host, time: t, run: run}, nil
}

func newInvalidPrefixError(prefix string) error {
	return lifecycle.Invalid.Errorf("%.200q is not the prefix of a backup: "+
		"expected %s/<host>/<time>-<run>, as returned by backup.Prefix", prefix, rootPrefix)
}

// checkStoreAndParsePrefix checks the arguments that all functions have, and parses the prefix.
func checkStoreAndParsePrefix(store Store, prefix string) (parsedPrefix, error) {
	if store == nil {
		return parsedPrefix{}, errNilStore()
	}
	return parsePrefix(prefix)
}

// preconditionErrorf returns a Precondition error, to which the public function adds the operation.
func preconditionErrorf(format string, args ...any) error {
	return lifecycle.Precondition.Errorf(format, args...)
}
