package files

import (
	"archive/tar"
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"path"
	"slices"
	"strings"
	"sync"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/internal/tarfile"
	"github.com/ncnkit/lifecycle/ncn/internal/staticpod"
)

// This file applies Record.StaticPods to a backup and to its restore.

// ReadStaticPods returns the static pod files recorded in a source. The set is empty if the source
// is not a readable backup.
func (b Backup) ReadStaticPods(ctx context.Context, source string) (staticpod.Set, error) {
	record, err := b.ReadRecord(ctx, source)
	return record.StaticPods, err
}

func recordOf(m backup.Manifest) (r Record) {
	_ = json.Unmarshal(m.Meta, &r) // a backup created directly with package backup has no record
	return r
}

// withoutNewDefaults returns m without the old image's files that the new installation has its own
// version of. It also drops a pod directory that already exists, unless that contains restored
// files, which its mode may protect.
func (b Backup) withoutNewDefaults(ctx context.Context, m backup.Manifest) (backup.Manifest, error) {
	defaults := recordOf(m).StaticPods.Paths(staticpod.Default, staticpod.Dir)
	if !b.Installs || len(defaults) == 0 {
		return m, nil
	}
	onNode, err := b.statPaths(ctx, defaults)
	if err != nil {
		return m, err
	}

	saved := m.Entries
	m.Entries = slices.DeleteFunc(slices.Clone(saved), func(e backup.Entry) bool {
		isInside := func(other backup.Entry) bool { return strings.HasPrefix(other.Path, e.Path+"/") }
		stat, exists := onNode[e.Path]
		hasSavedContent := stat.isDir() && slices.ContainsFunc(saved, isInside)
		return exists && !hasSavedContent
	})
	return m, nil
}

// isWithheld reports whether a name, relative to /, is a key file that backups leave out.
func (b Backup) isWithheld(name string) bool {
	return b.Record.StaticPods.Files["/"+name] == staticpod.Keys
}

// streamArchive is like streamTarFromNode, but adds the static pods' directories and leaves out
// withheld keys and device nodes.
func (b Backup) streamArchive(ctx context.Context, paths []string, w io.Writer) (tarReport, error) {
	if paths == nil {
		return b.streamTarFromNode(ctx, paths, w)
	}

	buffered := bufio.NewWriterSize(w, copyBufferSize)
	out := tarfile.NewWriter(buffered)
	if err := b.writeDirs(ctx, out.Writer, paths); err != nil {
		return tarReport{}, err
	}
	write := func(w io.Writer) (tarReport, error) { return b.streamTarFromNode(ctx, paths, w) }
	report, err := b.repackTar(ctx, out, write)
	if err != nil {
		return report, err
	}
	return report, buffered.Flush()
}

// copyBufferSize is the size of the buffers for archives, in bytes. Each write to a pipe switches
// goroutines, and each write to a node becomes an SSH packet.
const copyBufferSize = 64 << 10

// repackTar completes out with the entries that the backup keeps from the archive that write
// produces.
func (b Backup) repackTar(
	ctx context.Context, out *tarfile.Writer, write func(io.Writer) (tarReport, error),
) (tarReport, error) {
	var devices deviceFilter
	report, err := pipeTar(ctx, write, func(r io.Reader) error { return b.repack(out, r, &devices) })
	report.devices = devices.listSkipped()
	return report, err
}

// pipeTar passes the archive that write gets from the node to read.
func pipeTar(
	ctx context.Context, write func(io.Writer) (tarReport, error), read func(io.Reader) error,
) (tarReport, error) {
	r, fromNode := io.Pipe()
	var copyErr error
	var wg sync.WaitGroup
	defer func() { _ = fromNode.Close() }()
	wg.Go(func() {
		guard.Run(ctx, "packing the archive", func() error { return read(r) }, func(err error) {
			copyErr = err
			r.CloseWithError(err)
		})
	})
	report, err := write(fromNode)
	fromNode.CloseWithError(err)
	wg.Wait()

	isTruncated := err == nil && errors.Is(copyErr, io.ErrUnexpectedEOF)
	if isTruncated || errors.Is(copyErr, tar.ErrHeader) || errors.Is(copyErr, errStrayBytes) {
		return tarReport{}, lifecycle.Precondition.Errorf(
			"the node sent a damaged archive (%v); check its tar, and that its login shell prints nothing", copyErr)
	}
	if errors.Is(copyErr, tarfile.ErrSparse) && !errors.Is(copyErr, err) {
		return tarReport{}, lifecycle.Precondition.Errorf("the node's files cannot be backed up: %w", copyErr)
	}
	if copyErr != nil {
		return tarReport{}, copyErr
	}
	return report, err
}

// podDirs returns the directories outside the backup paths that static pods need, and those in /etc
// that contain one of their saved files.
func (b Backup) podDirs(paths []string) []string {
	dirs := slices.DeleteFunc(b.Record.StaticPods.Paths(staticpod.Dir), func(dir string) bool {
		return b.Covers("/" + dir)
	})
	for _, name := range paths {
		for dir := path.Dir(name); strings.HasPrefix(dir, "etc/"); dir = path.Dir(dir) {
			if b.Record.StaticPods.Files["/"+name].IsSaved() && !b.Covers("/"+dir) {
				dirs = append(dirs, dir)
			}
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(dirs)))
}

// writeDirs writes the directories that static pods need, and those in /etc that hide a saved file
// from other users. A restore would otherwise create the latter world-readable.
func (b Backup) writeDirs(ctx context.Context, out *tar.Writer, paths []string) error {
	needed := b.Record.StaticPods.Paths(staticpod.Dir)
	dirs := b.podDirs(paths)
	if len(dirs) == 0 {
		return nil
	}

	onNode, err := b.statPaths(ctx, dirs)
	if err != nil {
		return err
	}
	for _, dir := range dirs {
		h := &tar.Header{Typeflag: tar.TypeDir, Name: dir + "/", ModTime: b.Info.Created, Format: tar.FormatGNU}
		_, _ = fmt.Sscanf(onNode[dir].modeAndOwner, "%x:%d:%d", &h.Mode, &h.Uid, &h.Gid)
		h.Mode &= 0o7777

		isPrivate := h.Mode&0o001 == 0
		isWanted := isPrivate || slices.Contains(needed, dir)
		if !onNode[dir].isDir() || !isWanted {
			continue
		}
		if err := out.WriteHeader(h); err != nil {
			return err
		}
	}
	return nil
}

// maxTarPadding is the number of bytes that may follow the end marker of an archive.
const maxTarPadding = 1 << 20

const errStrayBytes = lifecycle.Sentinel("it has stray bytes")

// repack copies the entries that the backup keeps. It checks how the node's archive ends, because
// the archive checks see only the copy.
func (b Backup) repack(out *tarfile.Writer, r io.Reader, devices *deviceFilter) error {
	buffered := bufio.NewReaderSize(r, copyBufferSize)
	acls, err := readACLPreamble(buffered)
	if err != nil {
		return err
	}

	// tar.Reader accepts an archive that is truncated between entries, so check for the trailer.
	const trailerSize = 2 * tarfile.BlockSize
	counted := &io.LimitedReader{R: buffered, N: math.MaxInt64}
	in := tarfile.NewReader(counted)
	content := bufio.NewReaderSize(in, 1<<16)
	var bytesAfterLastEntry int64
	for {
		before := counted.N
		h, err := in.Next()
		if errors.Is(err, io.EOF) {
			bytesAfterLastEntry = before - counted.N
			break
		}
		if err != nil {
			return err
		}
		if devices.skip(h.Header) {
			continue
		}
		if acl, ok := acls[path.Clean(h.Name)]; ok && h.Typeflag != tar.TypeLink {
			h.PAXRecords = acl.Records()
		}
		content.Reset(in)
		if err := b.copyEntry(out, h, content); err != nil {
			return err
		}
	}

	padding, err := io.ReadAll(io.LimitReader(counted, maxTarPadding))
	if err != nil {
		return err
	}
	if bytesAfterLastEntry < trailerSize {
		return io.ErrUnexpectedEOF
	}
	// Text that is inserted into the last file damages no header, but it changes the length.
	isAligned := (math.MaxInt64-counted.N)%tarfile.BlockSize == 0
	if !isAligned || len(padding) == maxTarPadding || len(bytes.Trim(padding, "\x00")) > 0 {
		return errStrayBytes
	}
	return out.Close()
}

// copyEntry copies one entry unless it is withheld. It returns an error for keys that the plan does
// not know about, such as a copy beneath a backup path.
func (b Backup) copyEntry(out *tarfile.Writer, h tarfile.Header, content *bufio.Reader) error {
	head, err := content.Peek(content.Size())
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	isOmitted := b.omitsKeys && staticpod.HasKeys(head)
	if isOmitted || b.isWithheld(path.Clean(h.Name)) {
		_, err := io.Copy(io.Discard, content)
		return err
	}
	if b.RefusesKeys && staticpod.HasKeys(head) {
		return lifecycle.Precondition.Errorf(
			"/%s has encryption keys of secrets; move it out of the backup's paths, %s",
			h.Name, staticpod.KeysRemedy)
	}

	if len(h.PAXRecords) > 0 {
		h.Format = tar.FormatPAX // The writer would round the time.
		h.PAXRecords = h.Attributes().Records()
		h.Xattrs = nil //nolint:staticcheck,nolintlint // the reader sets it, and the writer would use it
	}
	if err := out.Start(h); err != nil {
		return err
	}
	_, err = io.Copy(out, content)
	return err
}
