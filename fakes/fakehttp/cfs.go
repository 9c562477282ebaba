package fakehttp

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn/services"
)

// routeCFS serves the components of config-framework-service, in versions 2 and 3 of its API.
func (s *server) routeCFS(mux *http.ServeMux) {
	versions := []int{2}
	if s.Cluster.Release() >= fakes.CSM16 {
		versions = append(versions, 3)
	}
	for _, version := range versions {
		path := fmt.Sprintf("/v%d/components", version)
		mux.HandleFunc("GET "+path, func(w http.ResponseWriter, r *http.Request) { s.cfsList(w, r, version) })
		mux.HandleFunc("GET "+path+"/{xname}", func(w http.ResponseWriter, r *http.Request) { s.cfsComponent(w, r, version) })
		mux.HandleFunc("PATCH "+path+"/{xname}", func(w http.ResponseWriter, r *http.Request) { s.cfsPatch(w, r, version) })
		mux.HandleFunc(fmt.Sprintf("GET /v%d/configurations/{name}", version), s.cfsConfiguration)
		mux.HandleFunc(path, cfsNotAllowed)
		mux.HandleFunc(path+"/{xname}", cfsNotAllowed)
	}
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) {
		answerCFS(w, http.StatusOK, map[string]any{"db_status": "ok", "kafka_status": "ok"})
	})
	mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
		cfsProblem(w, http.StatusNotFound, "Not Found", "The requested URL was not found on the server. "+
			"If you entered the URL manually please check your spelling and try again.")
	})
}

func cfsNotAllowed(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Allow", "GET, HEAD, OPTIONS")
	cfsProblem(w, http.StatusMethodNotAllowed, "Method Not Allowed", "The method is not allowed for the requested URL.")
}

// answerCFS sends v like the package connexion: sorted keys, an indentation of two spaces, and a newline at the end.
func answerCFS(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", "application/json")
	writeCFS(w, status, v)
}

func cfsProblem(w http.ResponseWriter, status int, title, detail string) {
	w.Header().Set("Content-Type", "application/problem+json")
	writeCFS(w, status, map[string]any{"type": "about:blank", "title": title, "detail": detail, "status": status})
}

func writeCFS(w http.ResponseWriter, status int, v any) {
	w.WriteHeader(status)
	e := json.NewEncoder(w)
	e.SetIndent("", "  ")
	_ = e.Encode(v)
}

// cfsComponent is GET /components/{id}.
func (s *server) cfsComponent(w http.ResponseWriter, r *http.Request, version int) {
	xname := r.PathValue("xname")
	comp, err := s.Cluster.CFS().Component(r.Context(), xname)
	switch {
	case lifecycle.KindOf(err) == lifecycle.NotFound:
		cfsProblem(w, http.StatusNotFound, "Component not found.", "Component "+xname+" could not be found")
	case err != nil:
		fault(w, err)
	default:
		answerCFS(w, http.StatusOK, cfsData(version, xname, comp, r.URL.Query().Get("state_details") == "true"))
	}
}

// cfsPatch is PATCH /components/{id}, for a desired configuration together with enabled.
func (s *server) cfsPatch(w http.ResponseWriter, r *http.Request, version int) {
	var body map[string]any
	_ = json.NewDecoder(r.Body).Decode(&body) // a bad body lacks the fields
	name, ok := body[map[int]string{2: "desiredConfig", 3: "desired_config"}[version]].(string)
	enabled, isSet := body["enabled"].(bool)
	if !ok || !isSet || len(body) != 2 {
		cfsProblem(w, http.StatusBadRequest, "Bad Request", "the fake only sets a desired configuration, together with enabled")
		return
	}
	err := s.Cluster.CFS().SetDesired(r.Context(), r.PathValue("xname"), name, enabled)
	if err != nil && lifecycle.KindOf(err) != lifecycle.NotFound {
		fault(w, err)
		return
	}
	s.cfsComponent(w, r, version)
}

// cfsConfiguration is GET /configurations/{id}, without layers.
func (s *server) cfsConfiguration(w http.ResponseWriter, r *http.Request) {
	name := r.PathValue("name")
	switch err := s.Cluster.CFS().CheckConfiguration(r.Context(), name); {
	case lifecycle.KindOf(err) == lifecycle.NotFound:
		cfsProblem(w, http.StatusNotFound, "Configuration not found", "Configuration "+name+" could not be found")
	case err != nil:
		fault(w, err)
	default:
		answerCFS(w, http.StatusOK, map[string]any{"name": name, "layers": []any{}})
	}
}

// cfsData returns a component in the form of an API version. Version 2 always has the applied layers, version 3 only on
// request.
func cfsData(version int, xname string, comp services.Component, details bool) map[string]any {
	layers := []any{}
	if comp.Status == services.FullyConfigured {
		layers = append(layers, cfsLayer(version))
	}
	if version == 2 {
		return map[string]any{"id": xname, "configurationStatus": comp.Status, "desiredConfig": comp.Desired,
			"enabled": comp.Enabled, "errorCount": comp.Errors, "state": layers, "tags": map[string]any{}}
	}
	data := map[string]any{"id": xname, "configuration_status": comp.Status, "desired_config": comp.Desired,
		"enabled": comp.Enabled, "error_count": comp.Errors, "tags": map[string]any{}}
	if details {
		data["state"] = layers
	}
	return data
}

func cfsLayer(version int) map[string]any {
	const clone, commit = "https://api-gw-service-nmn.local/vcs/cray/csm-config-management.git", "43ecfa8236bed625b54325ebb70916f55884b3a4"
	if version == 2 {
		return map[string]any{"cloneUrl": clone, "commit": commit, "playbook": "ncn-worker_nodes.yml", "sessionName": "batcher-1"}
	}
	return map[string]any{"clone_url": clone, "commit": commit, "playbook": "ncn-worker_nodes.yml", "session_name": "batcher-1", "status": "applied"}
}

// cfsFilter has the filters of a list. Empty fields match all components.
type cfsFilter struct {
	ids, status []string
	enabled     *bool
	config      string
	tags        bool // matches nothing, because no component here has tags
	limit       int
	after       string
}

const cfsPage = 1000 // default_page_size

func parseCFSFilter(q url.Values, version int) (f cfsFilter, title, detail string) {
	list := func(key string) []string {
		if text := q.Get(key); text != "" {
			return strings.Split(text, ",")
		}
		return nil
	}
	f = cfsFilter{ids: list("ids"), status: list("status"), config: q.Get("config_name"), tags: q.Has("tags"), limit: cfsPage, after: q.Get("after_id")}
	if version == 2 {
		f.config, f.after = q.Get("configName"), ""
	}
	for _, status := range f.status {
		if !slices.Contains([]string{"unconfigured", "failed", "pending", "configured"}, status) {
			return f, "Bad Request", fmt.Sprintf("'%s' is not one of ['unconfigured', 'failed', 'pending', 'configured']", status)
		}
	}
	if text := q.Get("enabled"); text != "" {
		enabled, err := strconv.ParseBool(text)
		if err != nil {
			return f, "Bad Request", "Wrong type, expected 'boolean' for query parameter 'enabled'"
		}
		f.enabled = &enabled
	}
	if text := q.Get("limit"); text != "" && version == 3 {
		limit, err := strconv.Atoi(text)
		if err != nil || limit < 1 {
			return f, "Bad Request", text + " is less than the minimum of 1"
		}
		f.limit = limit
	}
	return f, "", ""
}

func (f cfsFilter) takes(xname string, comp services.Component) bool {
	return xname > f.after && !f.tags &&
		(len(f.ids) == 0 || slices.Contains(f.ids, xname)) &&
		(len(f.status) == 0 || slices.Contains(f.status, string(comp.Status))) &&
		(f.enabled == nil || *f.enabled == comp.Enabled) &&
		(f.config == "" || f.config == comp.Desired)
}

// cfsList is GET /components: an array in version 2, pages in version 3.
func (s *server) cfsList(w http.ResponseWriter, r *http.Request, version int) {
	q := r.URL.Query()
	f, title, detail := parseCFSFilter(q, version)
	if detail != "" {
		cfsProblem(w, http.StatusBadRequest, title, detail)
		return
	}
	all, err := s.Cluster.Components(r.Context())
	if err != nil {
		fault(w, err)
		return
	}
	page, more := []any{}, false
	last := ""
	for _, xname := range slices.Sorted(maps.Keys(all)) {
		if !f.takes(xname, all[xname]) {
			continue
		}
		if more = len(page) == f.limit; more {
			break
		}
		page, last = append(page, cfsData(version, xname, all[xname], q.Get("state_details") == "true")), xname
	}
	switch {
	case version == 2 && more:
		cfsProblem(w, http.StatusBadRequest, "The response size is too large",
			"The response size exceeds the default_page_size.  Use the v3 API to page through the results.")
	case version == 2:
		answerCFS(w, http.StatusOK, page)
	default:
		answerCFS(w, http.StatusOK, map[string]any{"components": page, "next": nextCFS(q, f, last, more)})
	}
}

// nextCFS returns the parameters of the next page, or nil.
func nextCFS(q url.Values, f cfsFilter, last string, more bool) any {
	if !more {
		return nil
	}
	return map[string]any{"ids": q.Get("ids"), "status": q.Get("status"), "enabled": f.enabled, "config_name": f.config,
		"state_details": q.Get("state_details") == "true", "config_details": q.Get("config_details") == "true",
		"tags": q.Get("tags"), "limit": f.limit, "after_id": last}
}
