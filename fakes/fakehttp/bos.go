package fakehttp

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/computemodel"
)

// routeBOS serves the part of the boot orchestration service that reboots nodes (Cray-HPE/bos,
// version 2 of its API): templates and their validation, sessions, and listing and disabling
// components.
func (s *server) routeBOS(mux *http.ServeMux) {
	mux.HandleFunc("GET /v2/sessiontemplates/{name}", s.handleGetBOSTemplate)
	mux.HandleFunc("POST /v2/sessions", s.handleCreateBOSSession)
	mux.HandleFunc("GET /v2/sessions/{name}", s.handleGetBOSSession)
	mux.HandleFunc("GET /v2/sessiontemplatesvalid/{name}", s.handleValidateBOSTemplate)
	mux.HandleFunc("GET /v2/sessions", s.handleListBOSSessions)
	mux.HandleFunc("DELETE /v2/sessions/{name}", s.handleDeleteBOSSession)
	mux.HandleFunc("PATCH /v2/components/{xname}", s.handleDisableBOSComponent)
	mux.HandleFunc("GET /v2/components", s.handleListBOSComponents)
}

// writeBOSProblem writes an error in the form of the package connexion.
func writeBOSProblem(w http.ResponseWriter, status int, title, detail string) {
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(map[string]any{
		"type": "about:blank", "title": title, "detail": detail, "status": status,
	})
}

func writeBOSError(w http.ResponseWriter, err error) {
	switch lifecycle.KindOf(err) {
	case lifecycle.NotFound:
		writeBOSProblem(w, http.StatusNotFound, "The resource was not found", causeMessage(err))
	case lifecycle.Conflict:
		writeBOSProblem(w, http.StatusConflict, "The resource to be created already exists", causeMessage(err))
	case lifecycle.Invalid:
		writeBOSProblem(w, http.StatusBadRequest, "Bad Request", causeMessage(err))
	default:
		writeInjectedFault(w, err)
	}
}

// causeMessage returns the service's own text of an error.
func causeMessage(err error) string {
	var e *lifecycle.Error
	if errors.As(err, &e) && e.Err != nil {
		return e.Err.Error()
	}
	return err.Error()
}

type bootSet struct {
	Groups []string `json:"node_groups,omitempty"`
}

func (s *server) handleGetBOSTemplate(w http.ResponseWriter, r *http.Request) {
	groups, _, err := s.internals.ComputeStore().TemplateGroupsAndValidity(r.Context(), r.PathValue("name"))
	if err != nil {
		writeBOSError(w, err)
		return
	}

	writeJSON(w, map[string]any{
		"name": r.PathValue("name"), "enable_cfs": true, "boot_sets": map[string]bootSet{"compute": {groups}},
	})
}

func (s *server) handleCreateBOSSession(w http.ResponseWriter, r *http.Request) {
	var body struct {
		Name      string `json:"name"`
		Operation string `json:"operation"`
		Template  string `json:"template_name"`
		Limit     string `json:"limit"`
	}
	d := json.NewDecoder(r.Body)
	d.DisallowUnknownFields()
	err := d.Decode(&body)
	isValid := err == nil && body.Name != "" && body.Template != ""
	if !isValid {
		writeBOSProblem(w, http.StatusBadRequest, "Bad Request",
			fmt.Sprintf("Error parsing the data provided: %v", err))
		return
	}
	if body.Operation != "reboot" {
		writeBOSProblem(w, http.StatusBadRequest, "Bad Request", "fakehttp imitates the operation reboot only")
		return
	}

	session, err := s.internals.ComputeStore().CreateRebootSession(r.Context(), body.Name, body.Template, body.Limit)
	if err != nil {
		writeBOSError(w, err)
		return
	}
	writeJSONWithStatus(w, http.StatusCreated, session)
}

// writeBOSResult writes v, or the error.
func writeBOSResult(w http.ResponseWriter, v any, err error) {
	if err != nil {
		writeBOSError(w, err)
		return
	}
	writeJSON(w, v)
}

// handleValidateBOSTemplate returns 200 for an invalid template too.
func (s *server) handleValidateBOSTemplate(w http.ResponseWriter, r *http.Request) {
	_, verdict, err := s.internals.ComputeStore().TemplateGroupsAndValidity(r.Context(), r.PathValue("name"))
	writeBOSResult(w, verdict, err)
}

func (s *server) handleGetBOSSession(w http.ResponseWriter, r *http.Request) {
	all, err := s.internals.ComputeStore().ListBootSessions(r.Context())

	name := r.PathValue("name")
	if i := slices.IndexFunc(all, func(b computemodel.BOSSession) bool { return b.Name == name }); i >= 0 {
		writeBOSResult(w, all[i], err)
		return
	}
	writeBOSError(w, cmp.Or(err, lifecycle.NotFound.Errorf("Session '%s' does not exist", name)))
}

func (s *server) handleListBOSSessions(w http.ResponseWriter, r *http.Request) {
	all, err := s.internals.ComputeStore().ListBootSessions(r.Context())
	if status := r.URL.Query().Get("status"); status != "" {
		all = slices.DeleteFunc(all, func(b computemodel.BOSSession) bool { return b.Status.Status != status })
	}
	writeBOSResult(w, append([]computemodel.BOSSession{}, all...), err)
}

func (s *server) handleDeleteBOSSession(w http.ResponseWriter, r *http.Request) {
	if err := s.internals.ComputeStore().DeleteBootSession(r.Context(), r.PathValue("name")); err != nil {
		writeBOSError(w, err)
		return
	}
	w.WriteHeader(http.StatusNoContent)
}

func (s *server) handleListBOSComponents(w http.ResponseWriter, r *http.Request) {
	nodes, err := s.internals.ComputeStore().BootComponents(r.Context(), strings.Split(r.URL.Query().Get("ids"), ","))
	writeBOSResult(w, append([]computemodel.BOSComponent{}, nodes...), err)
}

func (s *server) handleDisableBOSComponent(w http.ResponseWriter, r *http.Request) {
	patch := computemodel.BOSComponent{ID: r.PathValue("xname"), Enabled: true}
	disables := json.NewDecoder(r.Body).Decode(&patch) == nil && !patch.Enabled
	if !disables {
		writeBOSProblem(w, http.StatusBadRequest, "Bad Request", "fakehttp imitates enabled: false only")
		return
	}

	writeBOSResult(w, patch, s.internals.ComputeStore().DisableBootComponent(r.Context(), patch.ID, patch.Error))
}
