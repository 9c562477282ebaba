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
		t.Run(name, func(t *testing.T) {
			srv := startServer(t, h)

			_, data, err := fetchString(t, newTestConfig(srv), repoURL(srv, "//nodes/compute.butane?ref="+old.String()))

			require.NoError(t, err)
			require.Equal(t, "one", data)
		})
	}
}

func writeBusyError(w io.Writer) {
	_ = pktline.NewEncoder(w).EncodeString("ERR the repository is under maintenance, try again later\n")
}

// An error message in place of the pack is a temporary failure.
func TestFetchBusyServer(t *testing.T) {
	r, _, _ := newSampleRepo(t)
	advertise := func(w io.Writer) { r.writeAdvertisement(w, "ofs-delta") }
	srv := startServer(t, newSmartHTTPHandler(advertise, writeBusyError))

	_, _, err := fetchString(t, newTestConfig(srv), repoURL(srv, "//nodes/compute.butane"))

	requireKind(t, lifecycle.Unavailable, err)
}

// An error message in place of the list of refs is a temporary failure.
func TestFetchServerBusyAtFirst(t *testing.T) {
	srv := startServer(t, newSmartHTTPHandler(writeBusyError, writeBusyError))

	_, _, err := fetchString(t, newTestConfig(srv), repoURL(srv, "//nodes/compute.butane"))

	requireKind(t, lifecycle.Unavailable, err)
}
