package maintenance

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io"
	"io/fs"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/google/renameio/v2"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

// Source fetches the content of a URL. bootsrv.URLSource implements Source for a list of allowed
// hosts.
type Source interface {
	// Copy writes the content to w and fails if the content exceeds limit bytes.
	Copy(ctx context.Context, url string, w io.Writer, limit int64) error
}

// Limits on a session's downloads.
const (
	maxDownloadBytes = 16 << 30 // per file
	maxFileNameBytes = 200
	downloadTimeout  = 2 * time.Hour
)

// download is a file to be fetched.
type download struct {
	url    string // without the pin
	name   string // file name in the session's directory
	sha256 string // empty: not pinned
}

// parseDownload parses a URL with an optional "#sha256=" pin.
func parseDownload(text string) (d download, err error) {
	invalid := func(reason string) (download, error) { // never quote the URL: it may contain a password
		return download{}, lifecycle.Invalid.Errorf("a download %s", reason)
	}

	const notAURL = "is not a URL of the form https://host/file"
	u, err := url.Parse(text)
	if err != nil {
		return invalid(notAURL)
	}
	isHTTP := u.Scheme == "https" || u.Scheme == "http"
	if !isHTTP || u.Host == "" {
		return invalid(notAURL)
	}
	if u.User != nil {
		return invalid("has a password, which the journal would store: pass the credentials to Config.Source")
	}

	d.name = path.Base("/" + u.Path)
	if !isSafeFileName(d.name) {
		return invalid("has no file name at the end of its path")
	}
	if u.Fragment != "" {
		pin, ok := strings.CutPrefix(strings.ToLower(u.Fragment), "sha256=")
		sum, err := hex.DecodeString(pin)
		isValid := ok && err == nil && len(sum) == sha256.Size
		if !isValid {
			return invalid("has an invalid pin: it must be #sha256= followed by 64 hexadecimal digits")
		}
		d.sha256 = pin
	}

	u.Fragment, u.RawFragment = "", ""
	d.url = u.String()
	return d, nil
}

// isSafeFileName reports whether the last element of a URL's path can name a downloaded file.
func isSafeFileName(name string) bool {
	return name != "/" && !strings.HasPrefix(name, ".") && !strings.ContainsAny(name, "\x00\\") &&
		len(name) <= maxFileNameBytes
}

func (c Config) validateDownloadURLs(list []string) error {
	canDownload := c.Source != nil && c.DownloadDir != ""
	if len(list) > 0 && !canDownload {
		return lifecycle.Invalid.Errorf(
			"this program does not support downloads; configure a directory and a source for them")
	}

	seen := map[string]bool{}
	for _, text := range list {
		d, err := parseDownload(text)
		if err != nil {
			return err
		}
		if seen[d.name] {
			return lifecycle.Invalid.Errorf("two downloads have the name %q: rename one", d.name)
		}
		seen[d.name] = true
	}
	return nil
}

// sessionDirPrefix is the name prefix of session directories. Nothing else in Config.DownloadDir is
// touched.
const sessionDirPrefix = "maintenance-"

func (c Config) sessionDir(session string) string {
	return filepath.Join(c.DownloadDir, sessionDirPrefix+session)
}

const downloadActionName = "session-download"

// downloadAction returns the action that fetches the downloads before all other actions. It records
// their checksums as its step's message.
func (r sessionRun) downloadAction() ncn.Action {
	fetch := lifecycle.Step{
		Effect: lifecycle.Idempotent, Timeout: downloadTimeout, Summary: "fetch the session's downloads",
		Do: func(ctx context.Context) error {
			sums, err := r.fetchAllDownloads(ctx, func(d download) (string, error) { return d.sha256, nil })
			lifecycle.SetStepMessage(ctx, sums)
			r.local.isComplete = err == nil // no lock needed: no other session step is running yet
			return err
		},
	}
	return ncn.Action{
		Name: downloadActionName, Phase: ncn.BeforeJob, Applies: ncn.Always, Waiver: ncn.Mandatory,
		Do: ncn.Steps(func(ncn.Task) []lifecycle.Step { return []lifecycle.Step{fetch} }),
	}
}

// downloadState records whether this process has fetched a session's downloads.
type downloadState struct {
	fetching   chan struct{} // lock: send to acquire, receive to release
	isComplete bool
}

// fetchAllDownloads fetches the missing files, and returns all checksums as "name#sha256=hex",
// separated by spaces. wantSum returns the SHA-256 that a file must have, or "" for any.
func (r sessionRun) fetchAllDownloads(ctx context.Context, wantSum func(download) (string, error)) (string, error) {
	var sums []string
	for _, text := range r.Session.Download {
		d, err := parseDownload(text)
		if err != nil {
			return "", d.wrapError(err)
		}
		d.sha256, err = wantSum(d)
		if err != nil {
			return "", d.wrapError(err)
		}

		sum, err := r.fetchDownload(ctx, d)
		if err != nil {
			return "", d.wrapError(err)
		}
		sums = append(sums, d.checksumEntryPrefix()+sum)
	}
	return strings.Join(sums, " "), r.unpackPlugins()
}

func (d download) wrapError(err error) error {
	return lifecycle.KindOf(err).Errorf("%s: %w", d.name, err)
}

func (d download) checksumEntryPrefix() string { return url.PathEscape(d.name) + "#sha256=" }

// wrapStepToFetchDownloads makes a step fetch missing downloads first, because another controller
// may have run the download step.
func (r sessionRun) wrapStepToFetchDownloads(s lifecycle.Step) lifecycle.Step {
	timeout := cmp.Or(s.Timeout, lifecycle.DefaultStepTimeout)
	wrap := func(f func(context.Context) error) func(context.Context) error {
		return func(ctx context.Context) error {
			if err := r.fetchMissingDownloads(ctx); err != nil {
				return err
			}
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			return f(ctx)
		}
	}

	if s.Precondition == nil { // fetch before the intent is recorded
		s.Precondition = func(context.Context) error { return nil }
	}
	s.Timeout = timeout + downloadTimeout
	s.Precondition = wrap(s.Precondition)
	s.Do = wrap(s.Do)
	if check := s.Done; check != nil {
		s.Done = func(ctx context.Context) (done bool, err error) {
			err = wrap(func(ctx context.Context) (err error) {
				done, err = check(ctx)
				return err
			})(ctx)
			return done, err
		}
	}
	return s
}

// fetchMissingDownloads fetches the files that this process does not have and verifies them
// against the checksums that the download step recorded.
func (r sessionRun) fetchMissingDownloads(ctx context.Context) error {
	select {
	case r.local.fetching <- struct{}{}:
		defer func() { <-r.local.fetching }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if r.local.isComplete || lifecycle.InDryRun(ctx) {
		return nil
	}

	recorded, err := r.readRecordedChecksums(ctx)
	if err != nil {
		return err
	}
	_, err = r.fetchAllDownloads(ctx, func(d download) (string, error) { return d.expectedChecksum(recorded) })
	r.local.isComplete = err == nil
	return err
}

// expectedChecksum returns the checksum that the download step recorded, or else the URL's pin.
func (d download) expectedChecksum(recorded []string) (string, error) {
	for _, entry := range recorded {
		if sum, ok := strings.CutPrefix(entry, d.checksumEntryPrefix()); ok {
			return sum, nil
		}
	}
	if d.sha256 == "" {
		return "", lifecycle.Precondition.Errorf(
			"cannot verify the download, because the journal has no checksum for it; " +
				"append #sha256=CHECKSUM to its URL")
	}
	return d.sha256, nil
}

// readRecordedChecksums returns the checksums that the session's download step recorded.
func (r sessionRun) readRecordedChecksums(ctx context.Context) ([]string, error) {
	if r.Site.Journal == nil {
		return nil, nil
	}
	session, err := job.New(r.Site.Journal).Get(ctx, r.ID)
	if errors.Is(err, lifecycle.NotFound) { // a dry run
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	// The before-job phase, which has the download step, is listed as the job's first host.
	first := session.Hosts[0]
	for _, id := range append(slices.Clone(first.EarlierRuns), first.Run) {
		if id == "" {
			continue
		}
		run, err := journal.ReadStatus(ctx, r.Site.Journal, id)
		if err != nil && !errors.Is(err, lifecycle.NotFound) {
			return nil, err
		}
		for _, s := range run.Steps {
			if s.ID == stepid.ActionPrefix+downloadActionName && s.Outcome == lifecycle.OutcomeDone {
				return strings.Fields(s.Message), nil
			}
		}
	}
	return nil, nil
}

// fetchDownload atomically writes a file into the session's directory and returns its SHA-256.
func (r sessionRun) fetchDownload(ctx context.Context, d download) (string, error) {
	defer lifecycle.NotifyWaitEnded(ctx, "the download of "+d.name)
	dir := r.sessionDir(r.ID)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}

	// Keep an existing file, unless it differs from the pin.
	if got, err := hashFile(filepath.Join(dir, d.name)); err == nil && got == cmp.Or(d.sha256, got) {
		return got, nil
	}

	lifecycle.NotifyWaiting(ctx, "the download of "+d.name, "")
	f, err := renameio.TempFile(dir, filepath.Join(dir, d.name))
	if err != nil {
		return "", err
	}
	defer func() { _ = f.Cleanup() }()

	sum := sha256.New()
	if err := r.Source.Copy(ctx, d.url, io.MultiWriter(f, sum), maxDownloadBytes); err != nil {
		return "", err
	}
	got := hex.EncodeToString(sum.Sum(nil))
	if d.sha256 != "" && got != d.sha256 {
		return "", lifecycle.Precondition.Errorf(
			"the content has the SHA-256 %s, but the session expects %s: find out who changed the file", got, d.sha256)
	}
	return got, f.CloseAtomicallyReplace()
}

func hashFile(path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()

	sum := sha256.New()
	if _, err := io.Copy(sum, f); err != nil {
		return "", err
	}
	return hex.EncodeToString(sum.Sum(nil)), nil
}

// removeOrphanedDownloads removes the directories of sessions that no longer exist.
func (c Config) removeOrphanedDownloads(ctx context.Context, jobs *job.Service) error {
	if c.DownloadDir == "" {
		return nil
	}
	entries, err := os.ReadDir(c.DownloadDir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}

	for _, e := range entries {
		match := sessionDirPattern.FindStringSubmatch(e.Name())
		if match == nil {
			continue
		}
		if _, getErr := jobs.Get(ctx, match[1]); errors.Is(getErr, lifecycle.NotFound) {
			err = errors.Join(err, os.RemoveAll(c.sessionDir(match[1])))
		}
	}
	return err
}

// sessionDirPattern matches the name of a session's directory, and captures the session's UUID.
var sessionDirPattern = regexp.MustCompile(`^` + sessionDirPrefix + `([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})$`)
