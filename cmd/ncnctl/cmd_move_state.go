package main

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/sitefile"
)

//go:embed move.sh
var moveScript string

// movedSiteFile is the name of the site file in the directory that moveStateToNode makes.
const movedSiteFile = "site.yaml"

// moveStateToNode hands the controller's state over to another node, over SSH: the journal with its
// jobs, the known hosts, a local backup store with its ID and permits, downloads, the directories
// of netboot, credentials and keys. They arrive in the new directory dir, an absolute path, with a
// site file that names them. Only the SSH user can read that directory.
//
// The local files are kept, but the local journal rejects all further work. See [journal.Dir.Move],
// which also describes the errors. An interrupted move can be repeated. A journal in etcd is
// rejected as Invalid.
func moveStateToNode(ctx context.Context, s *sitefile.Site, node, dir string) error {
	local, isDir := s.Journal.(*journal.Dir)
	if !isDir {
		return lifecycle.Invalid.Errorf("the journal is in etcd, and needs no move; " +
			"continue the job on another node, with the same site file")
	}
	if !path.IsAbs(dir) || path.Clean(dir) != dir || dir == "/" {
		return lifecycle.Invalid.Errorf("%q is not a clean absolute path; give a new directory such as /var/lib/ncnctl",
			dir)
	}
	if s.File.Backups != "" { // the copy of an unmounted store would be empty
		if _, err := s.NCN.CheckBackupStore(ctx); err != nil && !errors.Is(err, ncn.ErrNewBackupStore) {
			return err
		}
	}

	hosts, err := s.NCN.Hosts(ctx, node)
	if err != nil {
		return err
	}
	to := hosts[0]
	if err := ncn.CheckCanTakeOver(ctx, to); err != nil {
		return err
	}

	return local.Move(ctx, to.Name+":"+dir, func(ctx context.Context, began time.Time) error {
		return sendSiteFiles(ctx, s.File, to, dir, began)
	})
}

// sendSiteFiles streams the site's local files to move.sh on the node, which unpacks them into dir.
func sendSiteFiles(ctx context.Context, f sitefile.File, to ncn.Host, dir string, began time.Time) error {
	r, w := io.Pipe()
	packed := make(chan error, 1)
	go func() {
		err := writeSiteFilesTar(w, f, dir+".incoming", began)
		_ = w.Close() // the script notices an archive without its last member
		packed <- err
	}()

	_, err := to.Exec(ctx, lifecycle.Command{Name: "site.move", Script: moveScript, Args: []string{dir}, Stdin: r})
	_ = r.Close()
	if packErr := <-packed; packErr != nil && !errors.Is(packErr, io.ErrClosedPipe) {
		return lifecycle.Precondition.Errorf("a local file cannot be read: %w", packErr)
	}

	if exit, ok := errors.AsType[*lifecycle.ExitError](err); ok {
		// The directory may exist if the script reports that (75) or was killed.
		if exit.Status >= 75 || exit.Status < 0 {
			return lifecycle.Unknown.Errorf("%w", err)
		}
	}
	return err
}

// writeSiteFilesTar writes the site's local files as a tar archive of the directory dir.
func writeSiteFilesTar(w io.Writer, f sitefile.File, dir string, began time.Time) error {
	a := checksumArchive{tar: tar.NewWriter(w), dir: strings.TrimPrefix(dir, "/"), time: began}
	if f.Vault != nil {
		f.Vault = new(*f.Vault) // copy, because its paths are rewritten below
	}
	if f.Installer != nil && f.Installer.Netboot != nil { // likewise
		f.Installer = new(*f.Installer)
		f.Installer.Netboot = new(*f.Installer.Netboot)
	}
	if _, err := os.Stat(f.SSH.Key + "-cert.pub"); err == nil && f.SSH.Key != "" && f.SSH.Certificate == "" {
		f.SSH.Certificate = f.SSH.Key + "-cert.pub"
	}
	if _, err := os.Stat(f.SSH.Config); errors.Is(err, fs.ErrNotExist) { // only ~/.ssh/config may be missing
		f.SSH.Config = ""
	}

	paths := f.LocalPathFields()
	for _, name := range slices.Sorted(maps.Keys(paths)) {
		if p := paths[name]; *p != "" {
			if err := a.addTree(name, *p); err != nil {
				return err
			}
			*p = name
		}
	}

	text, err := yaml.Marshal(f)
	if err != nil {
		return err
	}
	// The timestamp makes the checksums of each move unique.
	text = fmt.Appendf(nil, "# Moved here at %s.\n%s", began.Format(time.RFC3339Nano), text)
	if err := a.addText(movedSiteFile, text); err != nil {
		return err
	}
	return errors.Join(a.addText("SHA256SUMS", bytes.Clone(a.sums)), a.tar.Close())
}

// checksumArchive is a tar archive with the checksums of its files.
type checksumArchive struct {
	tar  *tar.Writer
	dir  string
	time time.Time
	sums []byte // as sha256sum prints them
}

// addTree adds a file, or a directory recursively. A missing path is skipped.
func (a *checksumArchive) addTree(name, local string) error {
	if name == "journal/"+journal.MovedFile || name == "journal/index" {
		return nil
	}
	file, err := os.Open(local)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return err
	}

	h := &tar.Header{Name: name, Mode: int64(info.Mode().Perm() & 0o700), ModTime: info.ModTime()}
	if !info.IsDir() {
		h.Size = info.Size()
		return a.addFile(h, file)
	}

	h.Typeflag = tar.TypeDir
	h.Name = path.Join(a.dir, name) + "/"
	if err := a.tar.WriteHeader(h); err != nil {
		return err
	}
	entries, err := os.ReadDir(local)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if err := a.addTree(name+"/"+e.Name(), filepath.Join(local, e.Name())); err != nil {
			return err
		}
	}
	return nil
}

func (a *checksumArchive) addText(name string, text []byte) error {
	return a.addFile(&tar.Header{Name: name, Mode: 0o600, ModTime: a.time, Size: int64(len(text))},
		bytes.NewReader(text))
}

func (a *checksumArchive) addFile(h *tar.Header, content io.Reader) error {
	name := h.Name
	h.Name = path.Join(a.dir, name)
	if err := a.tar.WriteHeader(h); err != nil {
		return err
	}

	sum := sha256.New()
	_, err := io.CopyN(io.MultiWriter(a.tar, sum), content, h.Size)
	a.sums = fmt.Appendf(a.sums, "%x  %s\n", sum.Sum(nil), name)
	return err
}
