package gitsource

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/go-git/go-git/v5/plumbing"
	"github.com/go-git/go-git/v5/plumbing/format/pktline"
	"github.com/go-git/go-git/v5/plumbing/protocol/packp"
	"github.com/go-git/go-git/v5/plumbing/protocol/packp/capability"

	"github.com/ncnkit/lifecycle"
)

// Fetch reads one file of a repository (Git pack protocol, version 0). The name is the last part of
// its path.
func (s *source) Fetch(ctx context.Context, url string, limit int64) (name string, data []byte, err error) {
	defer func() {
		// The decoders below parse untrusted data, and may panic.
		if r := recover(); r != nil {
			name, data = "", nil
			err = lifecycle.Unavailable.Errorf(
				"the decoder panicked on the server's response: %v; check the repository", r)
		}
	}()

	name, data, err = s.fetchFile(ctx, url, limit)
	if err != nil {
		return "", nil, lifecycle.Wrap(err, "")
	}
	return name, data, nil
}

func (s *source) fetchFile(ctx context.Context, url string, limit int64) (string, []byte, error) {
	if limit <= 0 {
		return "", nil, invalidErrorf("the limit is %d bytes: must be positive", limit)
	}
	loc, err := parseGitFileURL(url)
	if err != nil {
		return "", nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	select {
	case s.slots <- struct{}{}:
		defer func() { <-s.slots }()
	case <-ctx.Done():
		return "", nil, lifecycle.KindOf(ctx.Err()).Errorf("other fetches took too long: %w", ctx.Err())
	}

	data, err := s.fetchCommitAndReadFile(ctx, loc, limit)
	if err != nil {
		return "", nil, wrapFetchError(ctx, loc, err)
	}
	return loc.fileName(), data, nil
}

// uploadPackConn is a connection to git-upload-pack.
type uploadPackConn interface {
	// listRefs returns the server's list of refs.
	listRefs(ctx context.Context) (io.Reader, error)
	// requestPack sends a request, and returns the response.
	requestPack(ctx context.Context, request []byte) (io.Reader, error)
	close()
}

func (s *source) fetchCommitAndReadFile(ctx context.Context, loc gitFileURL, limit int64) ([]byte, error) {
	conn, err := s.openUploadPackConn(ctx, loc)
	if err != nil {
		return nil, err
	}
	defer conn.close()

	adv, err := readAdvertisedRefs(ctx, conn)
	if err != nil {
		return nil, err
	}
	want, err := resolveRef(adv, loc)
	if err != nil {
		return nil, err
	}

	objects, err := s.fetchCommit(ctx, conn, adv, want, limit)
	if err != nil {
		return nil, err
	}
	return objects.readFileAtCommit(want, loc.file, limit)
}

func readAdvertisedRefs(ctx context.Context, conn uploadPackConn) (*packp.AdvRefs, error) {
	r, err := conn.listRefs(ctx)
	if err != nil {
		return nil, err
	}

	in := &limitedReader{r: r, left: maxRefsBytes, what: "its list of branches and tags"}
	adv := packp.NewAdvRefs()
	err = in.classifyDecodeError(adv.Decode(in))
	hasNoRefs := err == nil && adv.IsEmpty()
	if hasNoRefs || errors.Is(err, packp.ErrEmptyAdvRefs) {
		return nil, lifecycle.NotFound.Errorf("the repository is empty")
	}
	return adv, err
}

// resolveRef returns the object that a ref names. A ref is only compared with the names in the
// server's list.
func resolveRef(adv *packp.AdvRefs, loc gitFileURL) (plumbing.Hash, error) {
	if loc.ref == "" {
		if adv.Head == nil {
			return plumbing.ZeroHash, lifecycle.NotFound.Errorf(
				"the repository's HEAD names no branch: add ?ref= to the URL")
		}
		return *adv.Head, nil
	}

	if plumbing.IsHash(loc.ref) { // before the names, so that a branch named like a hash cannot replace the commit
		return plumbing.NewHash(loc.ref), nil
	}
	if exact, ok := adv.References[loc.ref]; ok {
		return exact, nil
	}

	branch, isBranch := adv.References["refs/heads/"+loc.ref]
	tag, isTag := adv.References["refs/tags/"+loc.ref]
	switch {
	case isBranch && isTag && branch != tag:
		return plumbing.ZeroHash, invalidErrorf("%s is a branch and a tag: write refs/heads/%[1]s or refs/tags/%[1]s",
			loc.ref)
	case isBranch:
		return branch, nil
	case isTag:
		return tag, nil
	}
	return plumbing.ZeroHash, lifecycle.NotFound.Errorf("the repository has no branch or tag %s", loc.ref)
}

// fetchCommit fetches one commit without its history. If the server supports filters, the response
// has no files above limit.
func (s *source) fetchCommit(
	ctx context.Context, conn uploadPackConn, adv *packp.AdvRefs, want plumbing.Hash, limit int64,
) (*objectStore, error) {
	req := packp.NewUploadPackRequest()
	req.Wants = []plumbing.Hash{want}
	for _, c := range []capability.Capability{capability.OFSDelta, capability.NoProgress, capability.Shallow} {
		if adv.Capabilities.Supports(c) {
			_ = req.Capabilities.Set(c)
		}
	}
	if adv.Capabilities.Supports(capability.Shallow) {
		req.Depth = packp.DepthCommits(1)
	}
	if adv.Capabilities.Supports(capability.Filter) {
		_ = req.Capabilities.Set(capability.Filter)
		req.Filter = packp.FilterBlobLimit(uint64(limit)+1, packp.BlobLimitPrefixNone)
	}

	var request bytes.Buffer
	err := errors.Join(req.UploadRequest.Encode(&request), pktline.NewEncoder(&request).EncodeString("done\n"))
	if err != nil {
		return nil, err
	}
	r, err := conn.requestPack(ctx, request.Bytes())
	if err != nil {
		return nil, err
	}

	in := &limitedReader{r: r, left: s.cfg.MaxPackBytes, what: "the commit with all its files"}
	resp := packp.NewUploadPackResponse(req)
	if err := in.classifyDecodeError(resp.Decode(io.NopCloser(in))); err != nil {
		return nil, err
	}

	objects, err := readPack(resp, s.cfg.MaxObjects, s.cfg.MaxUnpackedBytes)
	return objects, in.classifyDecodeError(err)
}

// limitedReader limits the length of a server's response. The error is kept in limitErr, because
// decoders do not pass it on.
type limitedReader struct {
	r        io.Reader
	left     int64
	what     string
	limitErr error
}

func (r *limitedReader) Read(p []byte) (int, error) {
	if r.limitErr != nil {
		return 0, r.limitErr
	}

	n, err := r.r.Read(p[:min(int64(len(p)), r.left+1)])
	r.left -= int64(n)
	if r.left < 0 {
		r.limitErr = lifecycle.Unavailable.Errorf(
			"%s is too large: use a smaller repository (in Go, see Config.MaxPackBytes)", r.what)
		return 0, r.limitErr
	}
	return n, err
}

// classifyDecodeError returns the cause of a decoder's error err.
func (r *limitedReader) classifyDecodeError(err error) error {
	var errLine *pktline.ErrorLine
	switch {
	case r.limitErr != nil:
		return r.limitErr
	case errors.As(err, &errLine) && !strings.Contains(errLine.Text, "not our ref"):
		// For example, "maintenance" or "access denied".
		return lifecycle.Unavailable.Errorf("the server says %.200q: check the server", errLine.Text)
	case errLine != nil:
		return lifecycle.NotFound.Errorf(
			"the server says %.200q: some servers serve only commits that a branch or tag points to", errLine.Text)
	}
	return err
}

// wrapFetchError returns err with a kind and the name of the repository.
func wrapFetchError(ctx context.Context, loc gitFileURL, err error) error {
	kind := lifecycle.KindOf(err)
	switch {
	case ctx.Err() != nil:
		kind, err = lifecycle.KindOf(ctx.Err()), fmt.Errorf("the server took too long: %w", ctx.Err())
	case kind == lifecycle.Internal:
		kind, err = lifecycle.Unavailable, fmt.Errorf("the server's response cannot be read: %w; check the server", err)
	}
	return kind.Errorf("%s: %w", loc.redactedURL(), err)
}
