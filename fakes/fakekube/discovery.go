package fakekube

import (
	"fmt"
	"net/http"
	"runtime"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/version"

	"github.com/ncnkit/lifecycle/internal/fakemodel/kubemodel"
)

// serveHealthAndVersion responds to requests that need no token: for the version and the server's
// health (ClusterRole system:public-info-viewer). It returns false for other requests.
func (h *Handler) serveHealthAndVersion(w http.ResponseWriter, req *request) bool {
	switch req.http.URL.Path {
	case "/healthz", "/livez", "/readyz":
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		_, _ = w.Write([]byte("ok"))
	case "/version", "/version/":
		server := h.store.ServerVersion()
		minor, _, _ := strings.Cut(strings.TrimPrefix(server, "v1."), ".")
		respondJSON(w, http.StatusOK, version.Info{
			Major: "1", Minor: minor, GitVersion: server, GitTreeState: "clean",
			GitCommit: "c7a8b5c4c7e5a5a8e4d0e0b6b0e6d9f4a1d2c3b4",
			BuildDate: "2025-09-09T00:00:00Z", GoVersion: runtime.Version(), Compiler: "gc", Platform: "linux/amd64",
		})
	default:
		return false
	}
	return true
}

// serveDiscovery responds to discovery requests (Kubernetes API concepts, "Unaggregated
// discovery"), and returns false for other requests.
func (h *Handler) serveDiscovery(w http.ResponseWriter, req *request) bool {
	path := strings.TrimSuffix(req.http.URL.Path, "/")
	if strings.HasPrefix(path, "/openapi/") {
		return h.serveOpenAPI(w, req, path)
	}

	served := h.servedResources()
	var response any
	switch parts := strings.Split(strings.TrimPrefix(path, "/"), "/"); {
	case path == "/api":
		response = metav1.APIVersions{TypeMeta: metav1.TypeMeta{Kind: "APIVersions"}, Versions: []string{"v1"},
			ServerAddressByClientCIDRs: []metav1.ServerAddressByClientCIDR{
				{ClientCIDR: "0.0.0.0/0", ServerAddress: req.http.Host},
			}}
	case path == "/apis":
		response = metav1.APIGroupList{
			TypeMeta: metav1.TypeMeta{Kind: "APIGroupList", APIVersion: "v1"}, Groups: apiGroups(served),
		}
	case parts[0] == "apis" && len(parts) == 2:
		for _, g := range apiGroups(served) {
			if g.Name == parts[1] {
				g.TypeMeta = metav1.TypeMeta{Kind: "APIGroup", APIVersion: "v1"}
				response = g
			}
		}
	case parts[0] == "api" && len(parts) == 2:
		response = apiResourceList(served, "", parts[1])
	case parts[0] == "apis" && len(parts) == 3:
		response = apiResourceList(served, parts[1], parts[2])
	}

	if response == nil || response == (*metav1.APIResourceList)(nil) {
		return false
	}
	if req.http.Method != http.MethodGet && req.http.Method != http.MethodHead {
		return false
	}
	respondJSON(w, http.StatusOK, response)
	return true
}

// apiGroups returns the API groups, without the core group.
func apiGroups(served []kubemodel.APIResource) []metav1.APIGroup {
	list := []metav1.APIGroup{}
	for _, r := range served {
		if r.Group == "" || slices.ContainsFunc(list, func(g metav1.APIGroup) bool { return g.Name == r.Group }) {
			continue
		}
		v := metav1.GroupVersionForDiscovery{GroupVersion: apiVersion(r), Version: r.Version}
		list = append(list, metav1.APIGroup{
			Name: r.Group, Versions: []metav1.GroupVersionForDiscovery{v}, PreferredVersion: v,
		})
	}
	return list
}

// apiResourceList returns the resources of a group and version; nil when there are none.
func apiResourceList(served []kubemodel.APIResource, group, version string) *metav1.APIResourceList {
	list := &metav1.APIResourceList{TypeMeta: metav1.TypeMeta{Kind: "APIResourceList", APIVersion: "v1"}}
	for _, r := range served {
		if r.Group != group || r.Version != version {
			continue
		}

		list.GroupVersion = apiVersion(r)
		served := metav1.APIResource{
			Name: r.Resource, SingularName: strings.ToLower(r.Kind), Namespaced: r.Namespaced, Kind: r.Kind,
			ShortNames: r.Short, Verbs: supportedVerbs(r),
		}
		isPods := r.Group == "" && r.Resource == "pods"
		if isPods || r.Group == "apps" {
			served.Categories = []string{"all"} // kubectl get all
		}
		list.APIResources = append(list.APIResources, served)
		if isPods {
			list.APIResources = append(list.APIResources, metav1.APIResource{
				Name: "pods/eviction", Namespaced: true, Group: "policy", Version: "v1", Kind: "Eviction",
				Verbs: metav1.Verbs{"create"},
			})
		}
	}

	if len(list.APIResources) == 0 {
		return nil
	}
	return list
}

// supportedVerbs returns the supported verbs of a resource.
func supportedVerbs(r kubemodel.APIResource) metav1.Verbs {
	switch {
	case r.Resource == accessReviewResource.Resource:
		return metav1.Verbs{"create"}
	case r.Writable():
		return metav1.Verbs{"create", "delete", "get", "list", "update", "watch"}
	case r.Group == "" && r.Resource == "nodes":
		return metav1.Verbs{"create", "delete", "get", "list", "patch", "update", "watch"}
	case r.Group == "" && r.Resource == "pods":
		return metav1.Verbs{"create", "delete", "get", "list", "update", "watch"}
	}
	return metav1.Verbs{"get", "list", "watch"}
}

// serveOpenAPI responds with documents that have only paths and parameters. kubectl needs them
// before it sends dryRun or fieldValidation.
func (h *Handler) serveOpenAPI(w http.ResponseWriter, req *request, path string) bool {
	served := h.servedResources()
	if path == "/openapi/v2" {
		accept := req.http.Header.Get("Accept")
		if strings.Contains(accept, "application/com.github.proto-openapi.spec.v2@v1.0+protobuf") {
			w.Header().Set("Content-Type", "application/com.github.proto-openapi.spec.v2.v1.0+protobuf")
			_, _ = w.Write(h.openAPIv2Proto())
			return true
		}
		respondJSON(w, http.StatusOK, map[string]any{
			"swagger": "2.0", "info": h.openAPIInfo(), "paths": map[string]any{},
		})
		return true
	}

	if path == "/openapi/v3" {
		paths := map[string]any{}
		for _, r := range served {
			prefix := groupVersionPath(r)
			paths[prefix] = map[string]string{"serverRelativeURL": "/openapi/v3/" + prefix}
		}
		respondJSON(w, http.StatusOK, map[string]any{"paths": paths})
		return true
	}

	paths := map[string]any{}
	for _, r := range served {
		if path == "/openapi/v3/"+groupVersionPath(r) {
			addOpenAPIPaths(paths, r)
		}
	}
	if len(paths) == 0 {
		return false
	}
	respondJSON(w, http.StatusOK, map[string]any{"openapi": "3.0.0", "info": h.openAPIInfo(), "paths": paths})
	return true
}

const openAPITitle = "Kubernetes"

func (h *Handler) openAPIInfo() map[string]string {
	return map[string]string{"title": openAPITitle, "version": h.store.ServerVersion()}
}

// openAPIv2Proto is the same empty document as a message Document: swagger (1), info (2) of title
// (1) and version (2), and paths (8).
func (h *Handler) openAPIv2Proto() []byte {
	field := func(number byte, text string) string { return string([]byte{number<<3 | 2, byte(len(text))}) + text }
	info := field(1, openAPITitle) + field(2, h.store.ServerVersion())
	return []byte(field(1, "2.0") + field(2, info) + field(8, ""))
}

// groupVersionPath returns the path of a resource's group and version: "api/v1", "apis/policy/v1".
func groupVersionPath(r kubemodel.APIResource) string {
	if r.Group == "" {
		return "api/" + r.Version
	}
	return "apis/" + r.Group + "/" + r.Version
}

func addOpenAPIPaths(paths map[string]any, r kubemodel.APIResource) {
	path := "/" + groupVersionPath(r)
	if r.Namespaced {
		path += "/namespaces/{namespace}"
	}
	path = fmt.Sprintf("%s/%s/{name}", path, r.Resource)

	operations := map[string]any{}
	for method, verb := range map[string]string{"get": "get", "patch": "patch", "put": "update", "delete": "delete"} {
		if !slices.Contains(supportedVerbs(r), verb) {
			continue
		}

		operation := map[string]any{
			"responses":           map[string]any{"200": map[string]string{"description": "OK"}},
			"x-kubernetes-action": method,
			"x-kubernetes-group-version-kind": map[string]string{
				"group": r.Group, "version": r.Version, "kind": r.Kind,
			},
		}
		if verb != "get" {
			var parameters []any
			for _, name := range []string{"dryRun", "fieldManager", "fieldValidation"} {
				parameters = append(parameters, map[string]any{
					"name": name, "in": "query", "schema": map[string]any{"type": "string"},
				})
			}
			operation["parameters"] = parameters
		}
		operations[method] = operation
	}
	paths[path] = operations
}
