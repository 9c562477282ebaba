package fakekube

import (
	"mime"
	"net/http"
	"net/url"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/ncnkit/lifecycle/internal/fakemodel/kubemodel"
)

// request is a parsed request.
type request struct {
	http     *http.Request
	body     []byte
	event    Event
	reported bool

	verb        string
	kind        kubemodel.APIResource
	namespace   string
	name        string
	subresource string
	query       url.Values

	table bool // the response is to be a Table
}

// groupResource names the resource in errors.
func (r *request) groupResource() schema.GroupResource {
	return schema.GroupResource{Group: r.kind.Group, Resource: r.kind.Resource}
}

// qualifiedResource returns the resource with its subresource: "pods/eviction".
func (r *request) qualifiedResource() string {
	if r.subresource == "" {
		return r.kind.Resource
	}
	return r.kind.Resource + "/" + r.subresource
}

func (r *request) isDryRun() bool { return slices.Contains(r.query["dryRun"], "All") }

// parsePath parses the path, and returns false if it is not the path of a resource (Kubernetes API
// concepts, "Resource URIs").
func (r *request) parsePath(served []kubemodel.APIResource) bool {
	group, version, rest, ok := splitGroupVersionPath(r.http.URL.Path)
	if !ok || len(rest) == 0 {
		return false
	}
	if slices.Contains(rest, "") {
		return false
	}

	r.query = r.http.URL.Query()
	if len(rest) > 2 && rest[0] == "namespaces" && rest[2] != "status" && rest[2] != "finalize" {
		r.namespace, rest = rest[1], rest[2:]
	}
	if len(rest) > 3 {
		return false
	}

	at := slices.IndexFunc(served, func(resource kubemodel.APIResource) bool {
		return resource.Group == group && resource.Version == version && resource.Resource == rest[0]
	})
	if at < 0 {
		return false
	}
	r.kind = served[at]
	if len(rest) > 1 {
		r.name = rest[1]
	}
	if len(rest) > 2 {
		r.subresource = rest[2]
	}

	hasExtraNamespace := !r.kind.Namespaced && r.namespace != ""
	isMissingNamespace := r.kind.Namespaced && r.name != "" && r.namespace == ""
	if hasExtraNamespace || isMissingNamespace {
		return false
	}

	r.verb = requestVerb(r.http.Method, r.name != "", r.query)
	return r.verb != ""
}

// splitGroupVersionPath splits a path into API group, version, and what follows.
func splitGroupVersionPath(path string) (group, version string, rest []string, ok bool) {
	parts := strings.Split(strings.Trim(path, "/"), "/")
	switch {
	case parts[0] == "api" && len(parts) >= 2:
		return "", parts[1], parts[2:], true
	case parts[0] == "apis" && len(parts) >= 3:
		return parts[1], parts[2], parts[3:], true
	}
	return "", "", nil, false
}

// requestVerb returns the RBAC verb of a request.
func requestVerb(method string, named bool, query url.Values) string {
	switch method {
	case http.MethodGet, http.MethodHead:
		watching := query.Get("watch")
		switch {
		case watching != "" && watching != "0" && watching != "false" && !named:
			return "watch"
		case named:
			return "get"
		}
		return "list"
	case http.MethodPost:
		return "create"
	case http.MethodPut:
		return "update"
	case http.MethodPatch:
		return "patch"
	case http.MethodDelete:
		if named {
			return "delete"
		}
		return "deletecollection"
	}
	return ""
}

// negotiateMediaType selects the form of the response: plain JSON, or a Table in JSON. Other forms
// are refused with 406.
func negotiateMediaType(req *request) error {
	accept := req.http.Header.Get("Accept")
	if accept == "" {
		return nil
	}

	for _, clause := range strings.Split(accept, ",") {
		media, params, err := mime.ParseMediaType(clause)
		if err != nil {
			continue
		}
		if media != "application/json" && media != "application/*" && media != "*/*" {
			continue
		}

		switch {
		case params["as"] == "":
			return nil
		case params["as"] == "Table" && params["g"] == "meta.k8s.io" && params["v"] == "v1":
			req.table = req.verb == "get" || req.verb == "list" || req.verb == "watch"
			return nil
		}
	}
	return notAcceptableError()
}

// checkContentType returns the body's media type, or an error if it is not accepted.
func checkContentType(req *request, accepted ...string) (string, error) {
	media, _, err := mime.ParseMediaType(req.http.Header.Get("Content-Type"))
	if err == nil && slices.Contains(accepted, media) {
		return media, nil
	}
	return "", unsupportedMediaTypeError(req.http.Header.Get("Content-Type"), accepted)
}

func badRequestError(message string) error { return apierrors.NewBadRequest(message) }
