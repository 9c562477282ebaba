package rpmtar

import (
	"archive/tar"
	"bufio"
	"compress/gzip"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/rpmfile"
)

// Convert reads an rpm package and writes its files as a tar.gz. After an error, the output is
// incomplete: discard it.
func (c *converter) Convert(ctx context.Context, rpm io.Reader, tarball io.Writer) error {
	if rpm == nil || tarball == nil {
		return lifecycle.Invalid.Errorf("the reader or the writer is nil")
	}

	in := &trackingReader{ctx: ctx, r: rpm}
	out := &trackingWriter{ctx: ctx, w: tarball}
	err := c.cfg.convertRPM(in, out)

	// A package that ends early because its reader failed is not a bad package.
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return lifecycle.Wrap(ctx.Err(), "")
	case out.err != nil:
		return lifecycle.Wrap(out.err, "")
	case in.err != nil:
		return lifecycle.Wrap(in.err, "")
	}
	return lifecycle.Invalid.Errorf("the package is refused: %w; rebuild the package or copy it again", err)
}

func (c Config) convertRPM(in *trackingReader, out *trackingWriter) error {
	buffered := bufio.NewReaderSize(in, 64<<10)
	h, err := rpmfile.ReadHeader(buffered, c.MaxHeaderBytes)
	if errors.Is(err, rpmfile.ErrTooLarge) {
		return fmt.Errorf("%w (in Go, see Config.MaxHeaderBytes)", err)
	}
	if err != nil {
		return err
	}
	listing, err := c.readRPMFileList(h)
	if err != nil {
		return err
	}

	w := bufio.NewWriterSize(out, 64<<10)
	zip := gzip.NewWriter(w)
	builder := &tarBuilder{cfg: c, listing: listing, tar: tar.NewWriter(zip), seen: make([]bool, len(listing.files))}
	// A package without files may have no payload.
	if _, err := buffered.Peek(1); err != io.EOF || len(listing.files) > 0 {
		if err := builder.copyPayload(in, buffered); err != nil {
			return err
		}
	}
	return errors.Join(builder.tar.Close(), zip.Close(), w.Flush())
}

// tarBuilder writes the entries of a tar.
type tarBuilder struct {
	cfg     Config
	listing *fileList
	tar     *tar.Writer
	seen    []bool // files that the payload had
}

func (tb *tarBuilder) copyPayload(in *trackingReader, r *bufio.Reader) error {
	plain, stop, err := newDecompressor(r)
	if err != nil {
		return err
	}
	defer stop()

	payload := &limitedPayloadReader{
		r:    plain,
		in:   in,
		cfg:  tb.cfg,
		left: tb.cfg.MaxBytes + tb.listing.maxPayloadOverhead(),
	}
	archive := &cpioReader{r: payload, maxNameBytes: tb.cfg.MaxNameBytes}
	for {
		entry, err := archive.nextEntry()
		if err == io.EOF {
			break
		}
		if err != nil {
			return err
		}
		if err := tb.writeEntry(archive, entry); err != nil {
			return err
		}
	}

	if _, err := io.Copy(io.Discard, payload); err != nil { // read to the end, where the compression has its checksum
		return err
	}
	return tb.checkNoFilesMissing()
}

// writeEntry writes one entry of the payload.
func (tb *tarBuilder) writeEntry(archive *cpioReader, entry cpioEntry) error {
	i, err := tb.findFileIndex(entry)
	if err != nil {
		return err
	}
	if tb.seen[i] {
		return fmt.Errorf("its payload has %q twice", tb.listing.files[i].name)
	}
	tb.seen[i] = true

	f := &tb.listing.files[i]
	if entry.bare {
		entry.size = f.size
		if f.links != nil && f.links.last != i {
			entry.size = 0
		}
		archive.setSizeAndPadding(entry.size, entry.size)
	}

	if f.ghost {
		return nil
	}
	switch f.mode & modeType {
	case modeDir:
		return tb.writeHeader(f, tar.TypeDir)
	case modeLink:
		return tb.writeSymlink(archive, entry, f)
	}
	return tb.writeRegularFile(archive, entry, i)
}

// findFileIndex returns the index of an entry's file.
func (tb *tarBuilder) findFileIndex(entry cpioEntry) (int, error) {
	if entry.bare {
		if entry.number >= int64(len(tb.listing.files)) {
			return 0, fmt.Errorf("its payload has a file %d that its header does not have", entry.number)
		}
		return int(entry.number), nil
	}

	name, err := safeRelativePath(entry.name)
	if err != nil {
		return 0, err
	}
	i, ok := tb.listing.byName[name]
	if !ok {
		return 0, fmt.Errorf("its payload has a file %q that its header does not have", entry.name)
	}
	return i, nil
}

func (tb *tarBuilder) writeSymlink(archive *cpioReader, entry cpioEntry, f *file) error {
	if entry.size != f.size {
		return fmt.Errorf("%q links elsewhere than its header says", f.name)
	}

	target, err := io.ReadAll(archive)
	if err != nil {
		return err
	}
	if string(target) != f.link {
		return fmt.Errorf("%q links elsewhere than its header says", f.name)
	}
	return tb.writeHeader(f, tar.TypeSymlink)
}

// writeRegularFile writes a file. For a file with hard links, the payload has the content with only
// one of the names, usually the last. In the tar, the first name must have the content.
func (tb *tarBuilder) writeRegularFile(archive *cpioReader, entry cpioEntry, i int) error {
	f := &tb.listing.files[i]
	hasContent := entry.size == f.size
	isLinkOnly := entry.size == 0 && f.links != nil
	if !hasContent && !isLinkOnly {
		return fmt.Errorf("%q has %d bytes, and its header says %d", f.name, entry.size, f.size)
	}
	if f.links == nil {
		return tb.writeAndVerifyContent(archive, f, f)
	}

	if f.links.written != "" {
		if isLinkOnly {
			return tb.writeHardLink(f)
		}
		return tb.writeAndVerifyContent(archive, f, f) // has its own copy of the content
	}

	f.links.waiting = append(f.links.waiting, i)
	if !hasContent {
		return nil
	}

	// Write the content under the first name, and link the other names to it.
	first := &tb.listing.files[f.links.waiting[0]]
	if err := tb.writeAndVerifyContent(archive, first, f); err != nil {
		return err
	}
	f.links.written = first.name
	for _, k := range f.links.waiting[1:] {
		if err := tb.writeHardLink(&tb.listing.files[k]); err != nil {
			return err
		}
	}
	return nil
}

func (tb *tarBuilder) writeHardLink(f *file) error {
	return tb.tar.WriteHeader(&tar.Header{
		Typeflag: tar.TypeLink, Name: f.name, Linkname: f.links.written,
		Mode: f.mode & modePerm, ModTime: time.Unix(f.mtime, 0), Uname: f.user, Gname: f.group,
	})
}

// writeAndVerifyContent writes f with the payload's content of from, and checks the digest.
func (tb *tarBuilder) writeAndVerifyContent(archive *cpioReader, f, from *file) error {
	if err := tb.writeHeader(f, tar.TypeReg); err != nil {
		return err
	}

	sum := newDigestHash(tb.listing.algo)
	w := io.Writer(tb.tar)
	if sum != nil {
		w = io.MultiWriter(tb.tar, sum)
	}
	if _, err := io.Copy(w, archive); err != nil {
		return err
	}

	if sum != nil && from.digest != "" && !strings.EqualFold(hex.EncodeToString(sum.Sum(nil)), from.digest) {
		return fmt.Errorf("%q is damaged: it differs from its digest", from.name)
	}
	return nil
}

func (tb *tarBuilder) writeHeader(f *file, kind byte) error {
	h := &tar.Header{
		Typeflag: kind, Name: f.name, Mode: f.mode & modePerm, ModTime: time.Unix(f.mtime, 0), Uname: f.user,
		Gname: f.group,
	}

	switch kind {
	case tar.TypeDir:
		h.Name += "/"
		if f.name == "" {
			h.Name = "./"
		}
	case tar.TypeSymlink:
		h.Linkname = f.link
	case tar.TypeReg:
		h.Size = f.size
		if f.caps != "" {
			xattr, err := encodeCapabilities(f.caps)
			if err != nil {
				return fmt.Errorf("%q: %w", f.name, err)
			}
			if xattr != "" {
				h.PAXRecords = map[string]string{"SCHILY.xattr.security.capability": xattr}
			}
		}
	}
	return tb.tar.WriteHeader(h)
}

// checkNoFilesMissing returns an error if the payload is missing files that the header lists.
func (tb *tarBuilder) checkNoFilesMissing() error {
	for i := range tb.listing.files {
		f := &tb.listing.files[i]
		isOmitted := f.optional && !tb.seen[i]
		if f.ghost || isOmitted {
			continue
		}

		switch {
		case !tb.seen[i]:
			return fmt.Errorf("its payload is missing %q", f.name)
		case f.links != nil && f.links.written == "":
			return fmt.Errorf("its payload is missing the content of %q", f.name)
		}
	}
	return nil
}
