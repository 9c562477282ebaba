package fakehttp

import (
	"encoding/json"
	"fmt"
	"net/http"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

// routeCFS serves the components of config-framework-service, in versions 2 and 3 of its API.
func (s *server) routeCFS(mux *http.ServeMux) {
	versions := []int{2}
	if s.Cluster.Release() >= fakes.CSM16 {
		versions = append(versions, 3)
	}

	for _, version := range versions {
		path := fmt.Sprintf("/v%d/components", version)
		mux.HandleFunc("GET "+path+"/{xname}", func(w http.ResponseWriter, r *http.Request) {
			s.handleGetCFSComponent(w, r, version)
		})
		mux.HandleFunc("PATCH "+path+"/{xname}", func(w http.ResponseWriter, r *http.Request) {
			s.handlePatchCFSComponent(w, r, version)
		})
		mux.HandleFunc(fmt.Sprintf("GET /v%d/configurations/{name}", version), s.handleGetCFSConfiguration)
		mux.HandleFunc(path+"/{xname}", handleCFSMethodNotAllowed)
	}

	mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
		writeCFSProblem(w, http.StatusNotFound, "Not Found", "The requested URL was not found on the server. "+
			"If you entered the URL manually please check your spelling and try again.")
	})
}

func handleCFSMethodNotAllowed(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Allow", "GET, HEAD, OPTIONS")
	writeCFSProblem(w, http.StatusMethodNotAllowed, "Method Not Allowed",
		"The method is not allowed for the requested URL.")
}

// writeCFSResponse sends v like the package connexion: sorted keys, an indentation of two spaces,
// and a newline at the end.
func writeCFSResponse(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", "application/json")
	writeIndentedJSON(w, status, v)
}

func writeCFSProblem(w http.ResponseWriter, status int, title, detail string) {
	w.Header().Set("Content-Type", "application/problem+json")
	writeIndentedJSON(w, status, map[string]any{
		"type": "about:blank", "title": title, "detail": detail, "status": status,
	})
}

func writeIndentedJSON(w http.ResponseWriter, status int, v any) {
	w.WriteHeader(status)
	e := json.NewEncoder(w)
	e.SetIndent("", "  ")
	_ = e.Encode(v)
}

// handleGetCFSComponent serves GET /components/{id}.
func (s *server) handleGetCFSComponent(w http.ResponseWriter, r *http.Request, version int) {
	xname := r.PathValue("xname")
	comp, err := s.Cluster.CFS().Component(r.Context(), xname)
	switch {
	case lifecycle.KindOf(err) == lifecycle.NotFound:
		writeCFSProblem(w, http.StatusNotFound, "Component not found.", "Component "+xname+" could not be found")
	case err != nil:
		writeInjectedFault(w, err)
	default:
		withDetails := r.URL.Query().Get("state_details") == "true"
		writeCFSResponse(w, http.StatusOK, cfsComponentJSON(version, xname, comp, withDetails))
	}
}

// handlePatchCFSComponent serves PATCH /components/{id}, for a desired configuration together with
// enabled.
func (s *server) handlePatchCFSComponent(w http.ResponseWriter, r *http.Request, version int) {
	var body map[string]any
	_ = json.NewDecoder(r.Body).Decode(&body) // a malformed body leaves the fields empty
	field := map[int]string{2: "desiredConfig", 3: "desired_config"}[version]
	name, ok := body[field].(string)
	enabled, isSet := body["enabled"].(bool)
	if !ok || !isSet || len(body) != 2 {
		writeCFSProblem(w, http.StatusBadRequest, "Bad Request",
			"the fake only sets a desired configuration, together with enabled")
		return
	}

	err := s.Cluster.CFS().SetDesired(r.Context(), r.PathValue("xname"), name, enabled)
	if err != nil && lifecycle.KindOf(err) != lifecycle.NotFound {
		writeInjectedFault(w, err)
		return
	}
	s.handleGetCFSComponent(w, r, version)
}

// handleGetCFSConfiguration serves GET /configurations/{id}, without layers.
func (s *server) handleGetCFSConfiguration(w http.ResponseWriter, r *http.Request) {
	name := r.PathValue("name")
	switch err := s.Cluster.CFS().CheckConfiguration(r.Context(), name); {
	case lifecycle.KindOf(err) == lifecycle.NotFound:
		writeCFSProblem(w, http.StatusNotFound, "Configuration not found", "Configuration "+name+" could not be found")
	case err != nil:
		writeInjectedFault(w, err)
	default:
		writeCFSResponse(w, http.StatusOK, map[string]any{"name": name, "layers": []any{}})
	}
}

// cfsComponentJSON returns a component in the form of an API version. Version 2 always has the
// applied layers, version 3 only on request.
func cfsComponentJSON(version int, xname string, comp csm.Component, details bool) map[string]any {
	layers := []any{}
	if comp.Status == csm.FullyConfigured {
		layers = append(layers, cfsLayerJSON(version))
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

func cfsLayerJSON(version int) map[string]any {
	const (
		clone  = "https://api-gw-service-nmn.local/vcs/cray/csm-config-management.git"
		commit = "43ecfa8236bed625b54325ebb70916f55884b3a4"
	)
	if version == 2 {
		return map[string]any{
			"cloneUrl": clone, "commit": commit, "playbook": "ncn-worker_nodes.yml", "sessionName": "batcher-1",
		}
	}
	return map[string]any{
		"clone_url": clone, "commit": commit, "playbook": "ncn-worker_nodes.yml", "session_name": "batcher-1",
		"status": "applied",
	}
}
