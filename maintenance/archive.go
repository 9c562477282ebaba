package maintenance

import (
	"archive/tar"
	"compress/gzip"
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/google/renameio/v2"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

// programsDir is the subdirectory of a session's downloads that holds its unpacked plug-ins.
const programsDir = ".plugins"

const maxProgramBytes = 256 << 20 // per program

// allowsArchivePlugin reports whether the session may supply the named plug-in in a pinned archive.
func (c Config) allowsArchivePlugin(session Session, plugin string) bool {
	if !c.ArchivePlugins || lifecycle.CheckName(plugin) != nil {
		return false
	}
	return slices.ContainsFunc(session.Download, func(text string) bool {
		d, err := parseDownload(text)
		return err == nil && d.isPinnedArchive()
	})
}

func (d download) isPinnedArchive() bool {
	isTarball := strings.HasSuffix(d.name, ".tar.gz") || strings.HasSuffix(d.name, ".tgz")
	return d.sha256 != "" && isTarball
}

// nameInArchive returns the action name for a plug-in from an archive. The name includes the type,
// because a session may use the same plug-in with several types.
func (a Action) nameInArchive() string { return a.Plugin + "." + a.Type }

// archiveActions returns the actions for the plug-ins that the session's archives supply.
func (r sessionRun) archiveActions() (actions []ncn.Action) {
	for _, a := range r.Session.Actions {
		if _, known := r.findAction(a.Plugin); known || !r.allowsArchivePlugin(r.Session, a.Plugin) {
			continue
		}
		file := filepath.Join(r.sessionDir(r.ID), programsDir, a.Plugin)
		actions = append(actions, ncn.Action{
			Name: a.nameInArchive(), Phase: phaseOfType(a.Type), Applies: ncn.OnRequest,
			Do: program{command: []string{file}, plugin: a.Plugin},
		})
	}
	return actions
}

// unpackPlugins extracts the programs that the session's actions need from its archives.
func (r sessionRun) unpackPlugins() error {
	for _, a := range r.Session.Actions {
		if _, known := r.findAction(a.Plugin); known {
			continue
		}
		if err := r.extractPluginFromArchives(a.Plugin); err != nil {
			return lifecycle.KindOf(err).Errorf("cannot extract the plug-in %s from the session's archives: %w",
				a.Plugin, err)
		}
	}
	return nil
}

func (r sessionRun) extractPluginFromArchives(name string) error {
	for _, text := range r.Session.Download {
		d, err := parseDownload(text)
		if err != nil {
			continue
		}
		if !d.isPinnedArchive() {
			continue
		}

		dir := r.sessionDir(r.ID)
		err = extractExecutable(filepath.Join(dir, d.name), name, filepath.Join(dir, programsDir))
		if err == nil {
			return nil
		}
		if !errors.Is(err, fs.ErrNotExist) {
			return lifecycle.Invalid.Errorf("%s: %w", d.name, err)
		}
	}
	return lifecycle.NotFound.Errorf("no archive with a pinned SHA-256 has an executable file of that name")
}

// extractExecutable finds the named executable anywhere in the archive, and writes it atomically to
// dir. It returns [fs.ErrNotExist] if the archive has no such executable.
func extractExecutable(archive, name, dir string) error {
	f, err := os.Open(archive)
	if err != nil {
		return err
	}
	defer f.Close()
	unzipped, err := gzip.NewReader(f)
	if err != nil {
		return err
	}

	entries := tar.NewReader(unzipped)
	for {
		header, err := entries.Next()
		if errors.Is(err, io.EOF) {
			return fs.ErrNotExist
		}
		if err != nil {
			return err
		}

		isExecutable := header.Typeflag == tar.TypeReg && header.Mode&0o111 != 0
		if !isExecutable || path.Base(header.Name) != name {
			continue
		}
		if header.Size > maxProgramBytes {
			return lifecycle.Invalid.Errorf("%s has %d bytes: the plug-in limit is %d",
				name, header.Size, maxProgramBytes)
		}
		return writeExecutableAtomically(entries, filepath.Join(dir, name))
	}
}

func writeExecutableAtomically(from io.Reader, file string) error {
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return err
	}

	f, err := renameio.NewPendingFile(file, renameio.WithTempDir(filepath.Dir(file)),
		renameio.WithStaticPermissions(0o700))
	if err != nil {
		return err
	}
	defer func() { _ = f.Cleanup() }()

	if _, err := io.Copy(f, from); err != nil {
		return err
	}
	return f.CloseAtomicallyReplace()
}
