package fakehttp

import (
	"encoding/json"
	"net/http"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
)

// routeHSMGroups serves the members of groups, and the NIDs of compute nodes (Cray-HPE/hms-smd,
// version 2 of its API).
func (s *server) routeHSMGroups(mux *http.ServeMux) {
	mux.HandleFunc("GET /hsm/v2/groups/{label}/members", s.handleListGroupMembers)
	mux.HandleFunc("POST /hsm/v2/groups/{label}/members", s.handleAddGroupMember)
	mux.HandleFunc("DELETE /hsm/v2/groups/{label}/members/{xname}", s.handleRemoveGroupMember)
	mux.HandleFunc("GET /hsm/v2/State/Components", s.handleListManagedNodes)
}

// writeGroupError responds with an error in the form of the service.
func writeGroupError(w http.ResponseWriter, err error) {
	switch kind := lifecycle.KindOf(err); kind {
	case lifecycle.NotFound, lifecycle.Conflict:
		writeProblemJSON(w, kind.HTTPStatus(), causeMessage(err))
	default:
		writeInjectedFault(w, err)
	}
}

type resourceURI struct {
	URI string `json:"uri"`
}

func (s *server) handleListGroupMembers(w http.ResponseWriter, r *http.Request) {
	list, err := s.Cluster.Groups().Members(r.Context(), r.PathValue("label"))
	if err != nil {
		writeGroupError(w, err)
		return
	}
	writeJSON(w, map[string][]string{"ids": append([]string{}, list...)})
}

func (s *server) handleAddGroupMember(w http.ResponseWriter, r *http.Request) {
	var member struct {
		ID string `json:"id"`
	}
	if err := json.NewDecoder(r.Body).Decode(&member); err != nil {
		writeProblemJSON(w, http.StatusInternalServerError, "error decoding JSON "+err.Error())
		return
	}
	if !hsmXName.MatchString(member.ID) {
		writeProblemJSON(w, http.StatusBadRequest, "invalid xname ID")
		return
	}

	label := r.PathValue("label")
	if err := s.internals.ComputeStore().SetGroupMembership(r.Context(), label, member.ID, true); err != nil {
		writeGroupError(w, err)
		return
	}
	writeJSONWithStatus(w, http.StatusCreated, []resourceURI{{"/hsm/v2/groups/" + label + "/members/" + member.ID}})
}

func (s *server) handleRemoveGroupMember(w http.ResponseWriter, r *http.Request) {
	label, xname := r.PathValue("label"), r.PathValue("xname")
	if err := s.internals.ComputeStore().SetGroupMembership(r.Context(), label, xname, false); err != nil {
		writeGroupError(w, err)
		return
	}
	writeJSON(w, map[string]string{"code": "0", "message": "deleted 1 entry"})
}

// handleListManagedNodes lists the compute and application nodes, and ignores filters.
func (s *server) handleListManagedNodes(w http.ResponseWriter, r *http.Request) {
	type component struct {
		ID, Type, Role, State string
		NID                   int
	}

	nodes, err := s.Cluster.CSM().HSM.ManagedNodes(r.Context())
	if err != nil {
		writeInjectedFault(w, err)
		return
	}

	all := []component{}
	for i, n := range nodes {
		c := component{ID: n.XName, Type: "Node", Role: "Compute", State: "Off", NID: i + 1}
		if n.XName == simenv.ApplicationNode {
			c.Role = "Application"
		}
		if n.Ready {
			c.State = "Ready"
		}
		all = append(all, c)
	}
	writeJSON(w, map[string]any{"Components": all})
}
