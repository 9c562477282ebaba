package gitsource_test

import (
	"io"
	"testing"

	"github.com/go-git/go-git/v5/plumbing/format/pktline"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

// Pushing a branch cannot change the content of a pinned commit.
func TestFetchPinOfCommit(t *testing.T) {
	r, old, tip := newSampleRepo(t)
	r.setRef("refs/heads/"+old.String(), tip)
	for name, h := range r.httpHandlers() {
		srv := startServer(t, h)
		_, data, err := fetchString(t, newTestConfig(srv), repoURL(srv, "//nodes/compute.butane?ref="+old.String()))
		require.NoError(t, err, name)
		require.Equal(t, "one", data, name)
	}
}

// Messages of the server do not count as content.
func TestFetchBusyServer(t *testing.T) {
	r, _, _ := newSampleRepo(t)
	say := func(w io.Writer) {
		_ = pktline.NewEncoder(w).EncodeString("ERR the repository is under maintenance, try again later\n")
	}
	srv := startServer(t, newSmartHTTPHandler(func(w io.Writer) { r.writeAdvertisement(w, "ofs-delta") }, say))
	_, _, err := fetchString(t, newTestConfig(srv), repoURL(srv, "//nodes/compute.butane"))
	requireKind(t, lifecycle.Unavailable, err)
}

func TestFetchServerBusyAtFirst(t *testing.T) {
	say := func(w io.Writer) {
		_ = pktline.NewEncoder(w).EncodeString("ERR the repository is under maintenance, try again later\n")
	}
	srv := startServer(t, newSmartHTTPHandler(say, say))
	_, _, err := fetchString(t, newTestConfig(srv), repoURL(srv, "//nodes/compute.butane"))
	requireKind(t, lifecycle.Unavailable, err)
}
