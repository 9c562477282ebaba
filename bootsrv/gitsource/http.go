package gitsource

import (
	"bytes"
	"context"
	"io"
	"net"
	"net/http"

	"github.com/ncnkit/lifecycle"
)

// httpConn is an uploadPackConn that uses the smart HTTP protocol (gitprotocol-http).
type httpConn struct {
	s      *source
	base   string
	host   string
	auth   lifecycle.Credential
	bodies []io.Closer
}

func (s *source) openUploadPackConn(ctx context.Context, loc gitFileURL) (uploadPackConn, error) {
	if err := s.cfg.Egress.CheckHostAllowed(loc.host); err != nil {
		return nil, err
	}

	switch {
	case loc.scheme == "ssh":
		return s.openSSH(ctx, loc)
	case loc.scheme == "http" && !s.cfg.AllowHTTP:
		return nil, invalidErrorf("the URL is git+http://, which can be read and changed in transit: " +
			"use git+https:// (in Go, see Config.AllowHTTP)")
	}

	conn := &httpConn{s: s, base: loc.scheme + "://" + hostPort(loc, "") + loc.repo, host: loc.host}
	if s.cfg.Credentials == nil {
		return conn, nil
	}

	auth, err := s.cfg.Credentials.Credential(ctx, loc.host)
	if err != nil {
		return nil, lifecycle.KindOf(err).Errorf("no credentials %q: %w", loc.host, err)
	}
	conn.auth = auth
	return conn, nil
}

// hostPort returns the URL's host and port. If the URL has no port, the given one is used, if any.
func hostPort(loc gitFileURL, port string) string {
	if loc.port != "" {
		port = loc.port
	}
	if port != "" {
		return net.JoinHostPort(loc.host, port)
	}
	if bytes.ContainsRune([]byte(loc.host), ':') {
		return "[" + loc.host + "]"
	}
	return loc.host
}

const uploadPackService = "git-upload-pack"

func (hc *httpConn) listRefs(ctx context.Context) (io.Reader, error) {
	return hc.sendRequest(ctx, http.MethodGet, "/info/refs?service="+uploadPackService, nil, "advertisement")
}

func (hc *httpConn) requestPack(ctx context.Context, request []byte) (io.Reader, error) {
	return hc.sendRequest(ctx, http.MethodPost, "/"+uploadPackService, request, "result")
}

// sendRequest makes a request. It does not follow redirects, because the credentials and the check
// of the host are only for this host.
func (hc *httpConn) sendRequest(
	ctx context.Context, method, path string, body []byte, response string,
) (io.Reader, error) {
	req, err := http.NewRequestWithContext(ctx, method, hc.base+path, bytes.NewReader(body))
	if err != nil {
		return nil, invalidErrorf("the URL is not valid in an HTTP request")
	}

	req.Header.Set("User-Agent", "git/ncnkit-lifecycle") // some servers talk to Git only
	req.Header.Set("Accept-Encoding", "identity")
	req.Header.Set("Accept", "application/x-"+uploadPackService+"-"+response)
	if body != nil {
		req.Header.Set("Content-Type", "application/x-"+uploadPackService+"-request")
	}
	if hc.auth.Username != "" || !hc.auth.Password.IsZero() {
		req.SetBasicAuth(hc.auth.Username, hc.auth.Password.Reveal())
	}

	resp, err := hc.s.transport.RoundTrip(req) //nolint:bodyclose // closed by hc.close
	if err != nil {
		return nil, classifyNetworkError(err)
	}
	hc.bodies = append(hc.bodies, resp.Body)

	if err := checkHTTPStatusOK(resp); err != nil {
		return nil, err
	}
	if got := resp.Header.Get("Content-Type"); got != "application/x-"+uploadPackService+"-"+response {
		return nil, lifecycle.Unavailable.Errorf(
			"the server responds with %.80q, and not as a Git server: check the repository's path", got)
	}
	return resp.Body, nil
}

func checkHTTPStatusOK(resp *http.Response) error {
	statusError := func(kind lifecycle.Kind, advice string) error {
		return kind.Errorf("the server returned %d: %s", resp.StatusCode, advice)
	}

	switch status := resp.StatusCode; {
	case status == http.StatusOK:
		return nil
	case status == http.StatusUnauthorized || status == http.StatusForbidden:
		return statusError(lifecycle.Denied,
			"check that the repository exists, and that you may read it (in Go, see Config.Credentials)")
	case status == http.StatusNotFound || status == http.StatusGone:
		return statusError(lifecycle.NotFound,
			"check the repository's path; some servers hide repositories that the credentials cannot access")
	case status >= 300 && status < 400:
		return statusError(lifecycle.Denied, "redirects are not followed: use the final URL of the repository")
	}
	return statusError(lifecycle.Unavailable, "check the server")
}

func (hc *httpConn) close() {
	for _, c := range hc.bodies {
		_ = c.Close()
	}
}
