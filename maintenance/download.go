package maintenance

import (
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
	"strings"
	"time"

	"github.com/google/renameio/v2"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
)

// Source fetches the content of a URL. bootsrv.URLSource does, from the hosts that it is allowed to ask.
type Source interface {
	// Copy writes the content to w: at most limit bytes, else it fails.
	Copy(ctx context.Context, url string, w io.Writer, limit int64) error
}

// The limits of a session's downloads.
const (
	downloadLimit   = 16 << 30 // bytes of each file
	downloadTimeout = 2 * time.Hour
)

// download is a file to be fetched.
type download struct {
	url    string // without the pin
	name   string // in the session's folder
	sha256 string // empty: not pinned
}

func parseDownload(text string) (d download, err error) {
	invalid := func(why string) (download, error) { // the URL may hold a password
		return download{}, lifecycle.Errorf(lifecycle.Invalid, "", "", "a download %s", why)
	}
	u, err := url.Parse(text)
	if err != nil || u.Host == "" || u.Scheme != "https" && u.Scheme != "http" {
		return invalid("is not a URL of the form https://host/file")
	}
	if u.User != nil {
		return invalid("has a password, which the journal would keep: give the credentials to Config.Source")
	}
	d.name = path.Base("/" + u.Path)
	if d.name == "/" || strings.HasPrefix(d.name, ".") || strings.ContainsAny(d.name, "\x00\\") || len(d.name) > 200 {
		return invalid("has no file name at the end of its path")
	}
	if u.Fragment != "" {
		pin, ok := strings.CutPrefix(strings.ToLower(u.Fragment), "sha256=")
		sum, err := hex.DecodeString(pin)
		if !ok || err != nil || len(sum) != sha256.Size {
			return invalid("has a pin of another form than #sha256= and 64 hexadecimal digits")
		}
		d.sha256 = pin
	}
	u.Fragment, u.RawFragment = "", ""
	d.url = u.String()
	return d, nil
}

func (c Config) checkDownloads(list []string) error {
	if len(list) > 0 && (c.Source == nil || c.Folder == "") {
		return lifecycle.Errorf(lifecycle.Invalid, "", "", "this program takes no downloads; configure a folder and a source for them")
	}
	seen := map[string]bool{}
	for _, text := range list {
		d, err := parseDownload(text)
		if err != nil {
			return err
		}
		if seen[d.name] {
			return lifecycle.Errorf(lifecycle.Invalid, "", "", "two downloads have the name %q: rename one", d.name)
		}
		seen[d.name] = true
	}
	return nil
}

// folderPrefix begins the names of the sessions' folders: nothing else in Config.Folder is touched.
const folderPrefix = "maintenance-"

func (c Config) folder(session string) string { return filepath.Join(c.Folder, folderPrefix+session) }

func (t sessionRun) downloadStep() lifecycle.Step {
	return lifecycle.Step{
		ID: "download", Effect: lifecycle.Idempotent, Timeout: downloadTimeout, Summary: "fetch what the session downloads",
		Do: func(ctx context.Context) error {
			for _, text := range t.Session.Download {
				d, err := parseDownload(text)
				if err != nil {
					return err
				}
				lifecycle.Notify(ctx, "the download of "+d.name, "")
				if err := t.fetch(ctx, d); err != nil {
					return lifecycle.Errorf(lifecycle.KindOf(err), "", "", "%s: %w", d.name, err)
				}
			}
			return t.unpack()
		},
	}
}

// fetch puts a file into the session's folder, whole or not at all.
func (t sessionRun) fetch(ctx context.Context, d download) error {
	folder := t.folder(t.ID)
	if err := os.MkdirAll(folder, 0o700); err != nil {
		return err
	}
	if _, err := os.Stat(filepath.Join(folder, d.name)); err == nil {
		return nil
	}
	f, err := renameio.TempFile(folder, filepath.Join(folder, d.name))
	if err != nil {
		return err
	}
	defer func() { _ = f.Cleanup() }()
	sum := sha256.New()
	err = t.Source.Copy(ctx, d.url, io.MultiWriter(f, sum), downloadLimit)
	if got := hex.EncodeToString(sum.Sum(nil)); err == nil && d.sha256 != "" && got != d.sha256 {
		err = lifecycle.Errorf(lifecycle.Precondition, "", "", "the content has the SHA-256 %s, and the session wants %s: see who changed it", got, d.sha256)
	}
	if err != nil {
		return err
	}
	return f.CloseAtomicallyReplace()
}

// removeDownloads removes the folders of sessions that no longer exist.
func (c Config) removeDownloads(ctx context.Context, jobs *job.Service) error {
	if c.Folder == "" {
		return nil
	}
	entries, err := os.ReadDir(c.Folder)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, e := range entries {
		match := sessionFolder.FindStringSubmatch(e.Name())
		if match == nil {
			continue
		}
		if _, gone := jobs.Get(ctx, match[1]); errors.Is(gone, lifecycle.NotFound) {
			err = errors.Join(err, os.RemoveAll(c.folder(match[1])))
		}
	}
	return err
}

var sessionFolder = regexp.MustCompile(`^` + folderPrefix + `([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})$`)
