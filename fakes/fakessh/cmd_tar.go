package fakessh

import (
	"archive/tar"
	"errors"
	"io"
	"io/fs"
	"path"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle/fakes"
)

// runTar simulates GNU tar 1.34, with only the options that the backup and restore scripts use.
func runTar(inv *invocation) int {
	create := []string{
		"--create", "--file=-", "--directory=/", "--numeric-owner", "--sparse", "--format=posix",
		"--pax-option=delete=atime,delete=ctime,delete=mtime", "--xattrs", "--xattrs-include=*",
		"--blocking-factor=128", "--sort=name", "--no-unquote", "--quoting-style=literal", "--warning=no-file-ignored",
		"--exclude=.lifecycle-restore-*", "--verbatim-files-from", "-T", "-",
	}
	extract := []string{
		"--extract", "--file=-", "--numeric-owner", "-p", "--acls", "--xattrs", "--xattrs-include=*",
		"--warning=no-xattr-write", "--blocking-factor=128",
	}

	switch {
	case inv.argsEqual(create...): // no fake file has holes or attributes
		return inv.tarCreate(inv.readStdinLines())
	case inv.argsEqual("--version"):
		inv.printf("tar (GNU tar) 1.34\n")
		return 0
	case inv.argsEqual(extract...):
		return inv.tarExtract(inv.absPath("."))
	case inv.argsEqual("--extract", "--file=-", "--directory=/", "--numeric-owner", "-p"): // ncnctl move
		return inv.tarExtract("/")
	}
	return inv.failUnsupportedArgs()
}

func (inv *invocation) tarCreate(paths []string) int {
	status := 0
	w := tar.NewWriter(inv.out)
	for _, arg := range paths {
		if strings.HasPrefix(arg, "/") || path.Clean(arg) != arg || strings.HasPrefix(arg, "..") {
			return inv.failUnsupportedArgs()
		}
		names := listTree(inv.sh.machine, "/"+arg)
		if len(names) == 0 {
			status = inv.failWithMessage(2, "%s: Cannot stat: No such file or directory", arg)
		}

		for _, name := range names {
			if inv.ctx.Err() != nil {
				return 2
			}
			f, err := inv.sh.system.Lstat(name)
			if err != nil {
				continue // deleted since the listing
			}
			if err := writeTarMember(w, name, f); err != nil {
				return inv.failWithMessage(2, "-: Cannot write: Broken pipe")
			}
		}
	}

	if err := w.Close(); err != nil {
		return inv.failWithMessage(2, "-: Cannot write: Broken pipe")
	}
	if status != 0 {
		_ = inv.failWithMessage(status, "Exiting with failure status due to previous errors")
	}
	return status
}

func writeTarMember(w *tar.Writer, name string, f fakes.File) error {
	h := &tar.Header{
		Name:    strings.TrimPrefix(name, "/"),
		Mode:    int64(f.Mode.Perm()) | specialModeBits(f.Mode),
		Uid:     f.UID,
		Gid:     f.GID,
		ModTime: f.ModTime,
		Format:  tar.FormatGNU,
	}
	switch {
	case f.Mode.IsDir():
		h.Typeflag = tar.TypeDir
		h.Name += "/"
	case f.Mode&fs.ModeSymlink != 0:
		h.Typeflag = tar.TypeSymlink
		h.Linkname = f.Link
	default:
		h.Typeflag = tar.TypeReg
		h.Size = int64(len(f.Data))
	}

	if err := w.WriteHeader(h); err != nil {
		return err
	}
	if h.Typeflag != tar.TypeReg {
		return nil
	}
	_, err := w.Write(f.Data)
	return err
}

// specialModeBits returns the set-user-ID, set-group-ID and sticky bits as tar has them.
func specialModeBits(m fs.FileMode) int64 {
	var bits int64
	if m&fs.ModeSetuid != 0 {
		bits |= 0o4000
	}
	if m&fs.ModeSetgid != 0 {
		bits |= 0o2000
	}
	if m&fs.ModeSticky != 0 {
		bits |= 0o1000
	}
	return bits
}

func (inv *invocation) tarExtract(dir string) int {
	status := 0
	r := tar.NewReader(inv.in)
	for {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			_, _ = io.Copy(io.Discard, inv.in) // padding
			return status
		}
		if err == nil {
			err = inv.ctx.Err()
		}
		if err == nil {
			err = inv.extractTarMember(r, h, dir, &status)
		}
		if err != nil {
			_ = inv.failWithMessage(2, "Unexpected EOF in archive")
			return inv.failWithMessage(2, "Error is not recoverable: exiting now")
		}
	}
}

// extractTarMember writes one file. It returns only errors that end the extraction, and reports
// the others through status.
func (inv *invocation) extractTarMember(r io.Reader, h *tar.Header, dir string, status *int) error {
	if slices.Contains(strings.Split(h.Name, "/"), "..") {
		*status = inv.failWithMessage(2, "%s: Member name contains '..'", h.Name)
		return nil
	}

	name := path.Join(dir, h.Name)
	f := fakes.File{Mode: h.FileInfo().Mode(), UID: h.Uid, GID: h.Gid, ModTime: h.ModTime}
	switch h.Typeflag {
	case tar.TypeDir:
	case tar.TypeSymlink:
		f.Mode = fs.ModeSymlink | 0o777
		f.Link = h.Linkname
	case tar.TypeReg:
		data, err := io.ReadAll(r)
		if err != nil {
			return err
		}
		f.Data = data
	default:
		*status = inv.failWithMessage(64, "%s: fakessh does not imitate members of type %q", h.Name, h.Typeflag)
		return nil
	}

	if err := inv.sh.machine.PutFile(name, f); err != nil {
		*status = inv.failWithMessage(2, "%s: Cannot open: %s", h.Name, errnoText(err))
	}
	return nil
}
