package bootsrv

import (
	"context"
	"net/http"
	"net/netip"
)

// request is an HTTP request with the results of the router.
type request struct {
	*http.Request
	endpoint Endpoint
	name     string     // last part of the path, decoded once; one plain name: no slash, no NUL, not "." or ".."
	pkgType  string     // package type of a download, from the path or else the query; may be empty
	pkgArch  string     // likewise
	from     netip.Addr // the client
}

// reply is an endpoint's answer with status 200. Exactly one of body and file is set; refusals are errors.
type reply struct {
	contentType string // Content-Type
	header      [][2]string
	body        *cachedBody
	file        *File // closed after the reply is written
	node        string
	note        string
}

// handler answers one endpoint. For an error, the Kind determines the status. The refusal's text has the syntax of the
// requested file. Statuses: NotFound 404, Denied 403, Unauthenticated 401, Invalid 400 (of the request), Unavailable, Timeout
// and all others 503 with Retry-After, so that a booting node retries.
type handler func(s *Server, ctx context.Context, r *request) (*reply, error)

// cachedBody is a small content in memory, with its headers. A body is shared, and never changes.
type cachedBody struct {
	data   []byte
	digest digest
	etag   string
	length string
}
