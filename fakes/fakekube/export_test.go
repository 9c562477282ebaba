package fakekube

import (
	"net/http"
	"net/url"

	policyv1 "k8s.io/api/policy/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/ncnkit/lifecycle/internal/fakemodel/kubemodel"
	"github.com/ncnkit/lifecycle/kube"
)

// ParsedPath is the result of ParseRequestPath.
type ParsedPath struct{ Verb, Namespace, Resource, Name, Subresource string }

// ParseRequestPath parses a request, and reports whether it is for one of the served resources.
func ParseRequestPath(method, uri string, served ...kubemodel.APIResource) (ParsedPath, bool) {
	u, err := url.ParseRequestURI(uri)
	if err != nil {
		return ParsedPath{}, false
	}

	q := &request{http: &http.Request{Method: method, URL: u}}
	if !q.parsePath(served) {
		return ParsedPath{}, false
	}
	return ParsedPath{q.verb, q.namespace, q.kind.Resource, q.name, q.subresource}, true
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

// RoundTripContinueToken parses a continue token, and formats it again.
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

// ReadEviction reads an eviction in the form of that content type.
func ReadEviction(contentType string, b []byte) (name string, err error) {
	q := &request{http: &http.Request{Header: http.Header{"Content-Type": {contentType}}}, body: b}
	var eviction policyv1.Eviction
	err = q.decodeBody(&eviction, policyv1.SchemeGroupVersion.WithKind("Eviction"))
	return eviction.Name, err
}
