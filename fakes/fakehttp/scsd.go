package fakehttp

import (
	"net/http"
	"regexp"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// routeSCSD serves the BMCs' credentials of the system configuration service (Cray-HPE/hms-scsd).
func (s *server) routeSCSD(mux *http.ServeMux) {
	mux.HandleFunc("GET /v1/bmc/creds", s.handleBMCCredentials)
}

// handleBMCCredentials serves GET /bmc/creds?targets=a,b&type=NodeBMC. All BMCs in HSM are Ready;
// others are left out.
func (s *server) handleBMCCredentials(w http.ResponseWriter, r *http.Request) {
	query := r.URL.Query()
	list := query.Get("targets")
	if list == "" {
		// the real service returns all BMCs
		writeProblemJSON(w, http.StatusBadRequest, "ERROR: URL query parameter is empty.")
		return
	}
	if kind := query.Get("type"); kind != "" && kind != "NodeBMC" {
		writeProblemJSON(w, http.StatusBadRequest, "ERROR: URL query parameter 'type' is invalid component type.")
		return
	}

	xnames := strings.Split(list, ",")
	for _, xname := range xnames {
		if !componentXName.MatchString(xname) {
			writeProblemJSON(w, http.StatusInternalServerError, "ERROR: Invalid Xnames: "+xname+".")
			return
		}
	}

	known, err := s.internals.ComponentLocks(r.Context(), xnames)
	if err != nil {
		writeProblemJSON(w, http.StatusInternalServerError, "ERROR: problem getting component info from HSM.")
		return
	}

	type target struct {
		Xname      string
		Username   string `json:",omitempty"`
		Password   string `json:",omitempty"`
		StatusCode int
		StatusMsg  string
	}
	var response struct{ Targets []target }
	for _, xname := range xnames {
		if _, ok := known[xname]; !ok || strings.Contains(xname, "n") { // a node is not a BMC
			continue
		}

		cred, err := s.internals.BMCCredential(r.Context(), xname)
		switch lifecycle.KindOf(err) {
		case "":
			response.Targets = append(response.Targets,
				target{xname, cred.Username, cred.Password.Reveal(), http.StatusOK, "OK"})
		case lifecycle.NotFound:
			response.Targets = append(response.Targets,
				target{xname, "<empty>", "<empty>", http.StatusNotFound, "Not Found"})
		case lifecycle.Unavailable:
			response.Targets = append(response.Targets,
				target{xname, "", "", http.StatusInternalServerError, "No credentials found."})
		default:
			writeInjectedFault(w, err)
			return
		}
	}
	writeJSON(w, response)
}

// componentXName matches the xnames from cabinet to node.
var componentXName = regexp.MustCompile(`^x[0-9]{1,4}(c[0-7](s[0-9]+(b[0-9]+(n[0-9]+)?)?)?)?$`)
