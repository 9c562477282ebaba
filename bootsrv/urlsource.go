package bootsrv

import (
	"compress/gzip"
	"context"
	"crypto/tls"
	"io"
	"net/http"
	"net/url"
	"path"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
)

// URLConfig sets the allowed hosts and the TLS configuration of a [URLSource].
type URLConfig struct {
	Egress    Egress
	TLS       *tls.Config // certificate authorities of the site; nil means the system's
	AllowHTTP bool        // allow http:// URLs, whose content anybody on the network can read and change
}

// URLSource is a [Source] of https:// URLs. A URL's user and password are sent only to the URL's
// host. Errors contain neither the credentials nor the query. A URLSource follows up to three
// redirects to hosts that [Egress] allows, but never from https to http. A URLSource keeps no
// connections, and need not be closed. A URLSource is safe for concurrent use.
type URLSource struct {
	cfg       URLConfig
	transport *http.Transport
}

var _ Source = (*URLSource)(nil)

// NewURLSource returns a source, and does no I/O; the first use reports a bad config as Invalid.
func NewURLSource(cfg URLConfig) *URLSource {
	return &URLSource{cfg: cfg, transport: cfg.Egress.Transport(cfg.TLS)}
}

const (
	maxRedirects = 3
	fetchTimeout = time.Minute // maximum time of a fetch
)

// Fetch returns the content of a URL, and the last part of the URL's path as the name. Response
// headers that give a type or file name are ignored.
//
// Errors: Invalid for a malformed URL, or one with a fragment; Denied for a host or address that is
// not allowed, for a refused redirect, and for the statuses 401 and 403; NotFound for 404 and 410;
// Unavailable for other statuses, failed connections, and responses of more than limit bytes;
// Timeout; Canceled.
func (s *URLSource) Fetch(ctx context.Context, rawURL string, limit int64) (name string, data []byte, err error) {
	name, data, err = s.fetchURL(ctx, rawURL, limit)
	if err != nil {
		return "", nil, lifecycle.Wrap(err, "")
	}
	return name, data, nil
}

func (s *URLSource) fetchURL(ctx context.Context, rawURL string, limit int64) (string, []byte, error) {
	if limit <= 0 {
		return "", nil, lifecycle.Invalid.Errorf("the limit is %d bytes: must be positive", limit)
	}

	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	u, resp, err := s.getFollowingRedirects(ctx, rawURL) //nolint:bodyclose // readLimitedResponseBody does
	if err != nil {
		return "", nil, err
	}

	data, err := readLimitedResponseBody(ctx, resp, limit)
	return path.Base("/" + u.Path), data, err
}

// Copy writes the content of a URL to w, without decompressing it. The errors are those of
// [URLSource.Fetch]. After an error, w may have received part of the content. Only ctx limits the
// duration.
func (s *URLSource) Copy(ctx context.Context, rawURL string, w io.Writer, limit int64) error {
	_, resp, err := s.getFollowingRedirects(ctx, rawURL) //nolint:bodyclose // copyLimitedResponseBody does
	if err != nil {
		return lifecycle.Wrap(err, "")
	}
	return lifecycle.Wrap(copyLimitedResponseBody(ctx, resp, w, limit), "")
}

// getFollowingRedirects requests a URL, and follows redirects. It returns the original URL.
func (s *URLSource) getFollowingRedirects(ctx context.Context, rawURL string) (*url.URL, *http.Response, error) {
	requested, err := s.parseAllowedURL(rawURL)
	if err != nil {
		return nil, nil, err
	}

	u := requested
	for range maxRedirects + 1 {
		resp, err := s.sendGetRequest(ctx, u)
		if err != nil {
			return nil, nil, err
		}
		if !isRedirect(resp.StatusCode) {
			return requested, resp, nil
		}

		_ = resp.Body.Close()
		if u, err = s.resolveRedirect(u, resp.Header.Get("Location")); err != nil {
			return nil, nil, err
		}
	}
	return nil, nil, lifecycle.Denied.Errorf("%s redirects more than %d times: use the final URL",
		u.Host, maxRedirects)
}

// parseAllowedURL parses and checks a URL. The errors do not quote the URL, which may have a
// password anywhere.
func (s *URLSource) parseAllowedURL(rawURL string) (*url.URL, error) {
	bad := func(why string) (*url.URL, error) {
		return nil, lifecycle.Invalid.Errorf("the URL %s", why)
	}
	if len(rawURL) > maxURL {
		return bad("is too long")
	}

	u, err := url.Parse(rawURL)
	switch {
	case err != nil || u.Opaque != "" || u.Host == "":
		return bad("is not of the form https://host/path")
	case u.Fragment != "":
		return bad("has a fragment: check the digest in the caller, and remove the fragment")
	case u.Scheme == "http" && !s.cfg.AllowHTTP:
		return bad("is http://, which anybody on the way can read and change: use https://" +
			" (in Go, see URLConfig.AllowHTTP)")
	case u.Scheme != "https" && u.Scheme != "http":
		return bad("is not https://")
	}

	if err := s.cfg.Egress.checkHostInAllowlist(u.Hostname()); err != nil {
		return nil, err
	}
	return u, nil
}

func (s *URLSource) sendGetRequest(ctx context.Context, u *url.URL) (*http.Response, error) {
	bare := *u
	bare.User = nil
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, bare.String(), nil)
	if err != nil {
		return nil, lifecycle.Invalid.Errorf("the URL is not valid in an HTTP request")
	}

	if u.User != nil {
		password, _ := u.User.Password()
		req.SetBasicAuth(u.User.Username(), password)
	}
	req.Header.Set("Accept-Encoding", "identity")
	req.Header.Set("User-Agent", "ncnkit-lifecycle")

	resp, err := s.transport.RoundTrip(req)
	if err != nil {
		return nil, classifyNetworkError(ctx, err)
	}
	return resp, nil
}

func isRedirect(status int) bool {
	switch status {
	case http.StatusMovedPermanently, http.StatusFound, http.StatusSeeOther, http.StatusTemporaryRedirect,
		http.StatusPermanentRedirect:
		return true
	}
	return false
}

// resolveRedirect returns the target of a redirect, or an error if the target is not allowed. The
// target gets the credentials only if its scheme, host and port are the same.
func (s *URLSource) resolveRedirect(from *url.URL, location string) (*url.URL, error) {
	refused := func(why string) (*url.URL, error) {
		return nil, lifecycle.Denied.Errorf("%s redirects %s: use the final URL", from.Host, why)
	}
	if len(location) > maxURL {
		return refused("to a URL that is too long")
	}

	to, err := from.Parse(location)
	if err != nil || location == "" || to.Host == "" {
		return refused("to an invalid URL")
	}
	staysOnHTTP := from.Scheme == "http" && to.Scheme == "http"
	if to.Scheme != "https" && !staysOnHTTP {
		return refused("away from https")
	}

	if err := s.cfg.Egress.checkHostInAllowlist(to.Hostname()); err != nil {
		return nil, lifecycle.Denied.Errorf("%s redirects elsewhere: %w", from.Host, err)
	}

	to.Fragment, to.RawFragment = "", ""
	to.User = nil
	if to.Scheme == from.Scheme && strings.EqualFold(to.Host, from.Host) {
		to.User = from.User
	}
	return to, nil
}

// readLimitedResponseBody reads and closes a response.
func readLimitedResponseBody(ctx context.Context, resp *http.Response, limit int64) ([]byte, error) {
	defer func() { _ = resp.Body.Close() }()
	if err := checkHTTPStatusOK(resp); err != nil {
		return nil, err
	}

	body, err := decompressResponse(resp, limit)
	if err != nil {
		return nil, err
	}

	data, err := io.ReadAll(io.LimitReader(body, limit+1))
	if err := checkBodyComplete(ctx, resp, int64(len(data)), limit, err); err != nil {
		return nil, err
	}
	return data, nil
}

// copyLimitedResponseBody copies a response to w, and closes the response.
func copyLimitedResponseBody(ctx context.Context, resp *http.Response, w io.Writer, limit int64) error {
	defer func() { _ = resp.Body.Close() }()
	if err := checkHTTPStatusOK(resp); err != nil {
		return err
	}

	n, err := io.Copy(w, io.LimitReader(resp.Body, limit+1))
	return checkBodyComplete(ctx, resp, n, limit, err)
}

// checkHTTPStatusOK returns an error for statuses other than 200.
func checkHTTPStatusOK(resp *http.Response) error {
	statusError := func(kind lifecycle.Kind, advice string) error {
		return kind.Errorf("%s returned %d: %s", resp.Request.URL.Host, resp.StatusCode, advice)
	}

	switch resp.StatusCode {
	case http.StatusOK:
		return nil
	case http.StatusNotFound, http.StatusGone:
		return statusError(lifecycle.NotFound, "check the path in the URL")
	case http.StatusUnauthorized, http.StatusForbidden:
		return statusError(lifecycle.Denied, "check the credentials in the URL")
	}
	return statusError(lifecycle.Unavailable, "check the server")
}

// checkBodyComplete returns an error unless n bytes, read with the error err, are the complete
// response.
func checkBodyComplete(ctx context.Context, resp *http.Response, n, limit int64, err error) error {
	switch {
	case ctx.Err() != nil:
		// A response that ends after ctx may be incomplete, even if err is nil: the server may have
		// noticed the closed connection.
		return classifyNetworkError(ctx, ctx.Err())
	case n > limit || resp.ContentLength > limit:
		return lifecycle.Unavailable.Errorf(
			"the response from %s exceeds the limit of %d bytes: reduce the file's size or raise the limit",
			resp.Request.URL.Host, limit)
	case err != nil:
		return classifyNetworkError(ctx, err)
	}
	return nil
}

// decompressResponse returns the content of a response, unpacked if necessary. Some servers send
// compressed content although the request does not allow it.
func decompressResponse(resp *http.Response, limit int64) (io.Reader, error) {
	switch encoding := strings.ToLower(resp.Header.Get("Content-Encoding")); encoding {
	case "", "identity":
		return resp.Body, nil
	case "gzip", "x-gzip":
		packed, err := gzip.NewReader(io.LimitReader(resp.Body, limit))
		if err != nil {
			return nil, lifecycle.Unavailable.Errorf("%s declares gzip encoding, but the body is not gzip: %w",
				resp.Request.URL.Host, err)
		}
		return packed, nil
	default:
		return nil, lifecycle.Unavailable.Errorf("%s responds in the encoding %.40q, which was not requested",
			resp.Request.URL.Host, encoding)
	}
}
