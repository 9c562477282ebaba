package fakehttp

import (
	"encoding/json"
	"net/http"
	"regexp"
	"time"
)

// routeHSM serves the locks and groups of the hardware state manager, and the check of reservations
// (Cray-HPE/hms-smd, version 2 of its API). Components are selected by their IDs only.
func (s *server) routeHSM(mux *http.ServeMux) {
	mux.HandleFunc("POST /hsm/v2/locks/status", s.handleLockStatus)
	mux.HandleFunc("POST /hsm/v2/locks/service/reservations/check", s.handleCheckReservations)
	mux.HandleFunc("GET /hsm/v2/Inventory/EthernetInterfaces", s.handleListEthernetInterfaces)
	s.routeHSMGroups(mux)
}

// hsmXName matches the BMCs of nodes, and nodes.
var hsmXName = regexp.MustCompile(`^x[0-9]{1,4}c[0-7]s[0-9]+b[0-9]+(n[0-9]+)?$`)

// readComponentIDs reads the filter of a request about locks. If the filter is invalid,
// readComponentIDs sends the error and returns false.
func readComponentIDs(w http.ResponseWriter, r *http.Request) (ids []string, ok bool) {
	var filter struct {
		ComponentIDs    []string
		ProcessingModel string
	}
	if err := json.NewDecoder(r.Body).Decode(&filter); err != nil {
		writeProblemJSON(w, http.StatusInternalServerError, "error decoding JSON "+err.Error())
		return nil, false
	}

	switch filter.ProcessingModel {
	case "", "rigid":
	case "flexible":
		writeProblemJSON(w, http.StatusBadRequest, "fakehttp does not imitate the processing model flexible")
		return nil, false
	default:
		writeProblemJSON(w, http.StatusBadRequest, "Invalid Processing Model")
		return nil, false
	}

	for _, id := range filter.ComponentIDs {
		if !hsmXName.MatchString(id) {
			writeProblemJSON(w, http.StatusBadRequest, "Argument was not a valid xname ID")
			return nil, false
		}
	}
	if len(filter.ComponentIDs) == 0 {
		writeProblemJSON(w, http.StatusBadRequest, "fakehttp does not imitate filters other than ComponentIDs")
		return nil, false
	}
	return filter.ComponentIDs, true
}

// handleLockStatus serves POST /locks/status. If all components are unknown, the status is 400. If
// only some are unknown, the response lists them.
func (s *server) handleLockStatus(w http.ResponseWriter, r *http.Request) {
	ids, ok := readComponentIDs(w, r)
	if !ok {
		return
	}

	all, err := s.internals.ComponentLocks(r.Context(), ids)
	if err != nil {
		writeInjectedFault(w, err)
		return
	}
	if len(all) == 0 {
		writeProblemJSON(w, http.StatusBadRequest, "Component not found")
		return
	}

	type component struct {
		ID                  string
		Locked              bool
		Reserved            bool
		CreationTime        string `json:",omitempty"`
		ExpirationTime      string `json:",omitempty"`
		ReservationDisabled bool
	}
	var response struct {
		Components []component
		NotFound   []string `json:",omitempty"`
	}

	for _, id := range ids {
		l, known := all[id]
		if !known {
			response.NotFound = append(response.NotFound, id)
			continue
		}
		response.Components = append(response.Components, component{
			ID:                  id,
			Locked:              l.Locked,
			Reserved:            l.Reserved,
			CreationTime:        formatRFC3339(l.Since),
			ExpirationTime:      formatRFC3339(l.Until),
			ReservationDisabled: l.Disabled,
		})
	}
	writeJSON(w, response)
}

// formatRFC3339 formats a time like HSM, and returns "" for the zero time.
func formatRFC3339(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format(time.RFC3339)
}

// handleCheckReservations serves POST /locks/service/reservations/check.
func (s *server) handleCheckReservations(w http.ResponseWriter, r *http.Request) {
	var body struct{ DeputyKeys []struct{ ID, Key string } }
	if err := json.NewDecoder(r.Body).Decode(&body); err != nil {
		writeProblemJSON(w, http.StatusInternalServerError, "error decoding JSON "+err.Error())
		return
	}
	if len(body.DeputyKeys) == 0 {
		writeProblemJSON(w, http.StatusBadRequest, "Deputy Key required for operation")
		return
	}

	type success struct {
		ID, DeputyKey  string
		CreationTime   string `json:",omitempty"`
		ExpirationTime string `json:",omitempty"`
	}
	type failure struct{ ID, Reason string }
	response := struct {
		Success []success
		Failure []failure
	}{[]success{}, []failure{}}

	for _, k := range body.DeputyKeys {
		all, err := s.internals.ComponentLocks(r.Context(), []string{k.ID}, k.Key)
		switch l := all[k.ID]; {
		case err != nil:
			writeInjectedFault(w, err)
			return
		case k.Key == "":
			writeProblemJSON(w, http.StatusBadRequest, "Deputy Key required for operation")
			return
		case l.OwnReservation:
			response.Success = append(response.Success,
				success{k.ID, k.Key, formatRFC3339(l.Since), formatRFC3339(l.Until)})
		default:
			response.Failure = append(response.Failure, failure{k.ID, "NotFound"})
		}
	}
	writeJSON(w, response)
}
