package fakekube

import (
	"net/http"
	"net/url"
	"strconv"

	policyv1 "k8s.io/api/policy/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/ncnkit/lifecycle/internal/fakemodel/kubemodel"
	"github.com/ncnkit/lifecycle/kube"
)

// ParseRequestPath returns the verb, namespace, resource, name and subresource of a request.
func ParseRequestPath(
	method, uri string, served ...kubemodel.APIResource,
) (verb, namespace, resource, name, subresource string, ok bool) {
	u, err := url.ParseRequestURI(uri)
	if err != nil {
		return "", "", "", "", "", false
	}
	q := &request{http: &http.Request{Method: method, URL: u}}
	ok = q.parsePath(served)
	return q.verb, q.namespace, q.kind.Resource, q.name, q.subresource, ok
}

// MatchesSelectors reports whether the selectors match the object.
func MatchesSelectors(kind kubemodel.APIResource, labels, fields string, o kubemodel.AnyObject) (bool, error) {
	s, err := parseSelection(kind, url.Values{"labelSelector": {labels}, "fieldSelector": {fields}})
	if err != nil {
		return false, err
	}
	return s.matchesObject(&o), nil
}

// ApplyNodePatch applies a patch to a node.
func ApplyNodePatch(n kube.Node, kind types.PatchType, patch []byte) (kube.Node, error) {
	err := editAndValidateNode(&n, func(current []byte) ([]byte, error) { return applyPatch(kind, current, patch) })
	return n, err
}

// RoundTripContinueToken makes a continue token, and reads it.
func RoundTripContinueToken(token string) (again string, err error) {
	p, err := parseContinueToken(token)
	return p.String(), err
}

// NewContinueToken returns a continue token.
func NewContinueToken(version int64, namespace, name string) string {
	return continueToken{version, sortKey{namespace, name}}.String()
}

// EncodeObject returns the object as it is served.
func EncodeObject(o kubemodel.AnyObject) ([]byte, error) {
	return newCodec(1<<20, nil).encodeObject(o)
}

// CachedBytesAfter returns the cache size of a codec with that limit after encoding n versions of
// an object.
func CachedBytesAfter(limit, n int, o kubemodel.AnyObject) (bytes int, err error) {
	c := newCodec(limit, nil)
	for i := range n {
		if _, err := c.encodeObject(withResourceVersion(o, int64(i+1))); err != nil {
			return 0, err
		}
	}
	for _, generation := range []map[cacheKey][]byte{c.current, c.previous} {
		for _, b := range generation {
			bytes += len(b)
		}
	}
	return bytes, nil
}

// ParseResourceVersion returns the version of an object as a number.
func ParseResourceVersion(m kube.Meta) int64 {
	n, _ := strconv.ParseInt(m.Version, 10, 64)
	return n
}

// ReadEviction reads an eviction in the form of that content type.
func ReadEviction(contentType string, b []byte) (name string, err error) {
	q := &request{http: &http.Request{Header: http.Header{"Content-Type": {contentType}}}, body: b}
	var eviction policyv1.Eviction
	err = q.decodeBody(&eviction, policyv1.SchemeGroupVersion.WithKind("Eviction"))
	return eviction.Name, err
}
