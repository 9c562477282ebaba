package fakehttp

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"runtime"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/membss"
)

// routeBSS serves hms-bss, cmd/boot-script-service/routers.go.
func (s *server) routeBSS(mux *http.ServeMux) {
	mux.HandleFunc("/boot/v1/bootparameters", s.handleBootParameters)
	mux.HandleFunc("/boot/v1/bootscript", requireMethod(http.MethodGet, s.handleBootScript))
	mux.HandleFunc("/boot/v1/endpoint-history", requireMethod(http.MethodGet, s.handleEndpointHistory))
	s.routeCloudInit(mux)
}

func (s *server) routeCloudInit(mux *http.ServeMux) {
	mux.HandleFunc("/meta-data", requireMethod(http.MethodGet, s.handleMetaData))
	mux.HandleFunc("/user-data", requireMethod(http.MethodGet, s.handleUserData))
	mux.HandleFunc("/phone-home", requireMethod(http.MethodPost, s.handlePhoneHome))
}

func requireMethod(method string, next http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.Method != method {
			writeMethodNotAllowed(w, method)
			return
		}
		next(w, r)
	}
}

const typeJSON = "application/json; charset=UTF-8"

// writeBSSResponse sends v like BSS, as JSON with a newline.
func writeBSSResponse(w http.ResponseWriter, v any) {
	w.Header().Set("Content-Type", typeJSON)
	w.WriteHeader(http.StatusOK)
	_ = json.NewEncoder(w).Encode(v)
}

func (s *server) handleBootParameters(w http.ResponseWriter, r *http.Request) {
	var write func(http.ResponseWriter, *http.Request, membss.BootParams)
	switch r.Method {
	case http.MethodGet:
		s.handleGetBootParams(w, r)
		return
	case http.MethodPut:
		write = s.handlePutBootParams
	case http.MethodPatch:
		write = s.handlePatchBootParams
	default:
		writeMethodNotAllowed(w, "GET,PUT,PATCH")
		return
	}

	// Data after the first JSON value and unknown fields are ignored.
	var p membss.BootParams
	err := json.NewDecoder(r.Body).Decode(&p)
	if err == nil && s.OpenCHAMI {
		err = validateOpenCHAMIParams(p)
	}
	if err != nil {
		writeProblemJSON(w, http.StatusBadRequest, "Bad Request: "+err.Error())
		return
	}

	write(w, r, p)
}

// invalidRequestError returns an Invalid error with the service's text.
func invalidRequestError(format string, args ...any) error {
	return &membss.Error{Kind: lifecycle.Invalid, Detail: fmt.Sprintf(format, args...)}
}

var macAddress = regexp.MustCompile(`^([0-9A-Fa-f]{2}:){5}[0-9A-Fa-f]{2}$`)

// validateOpenCHAMIParams returns an error for parameters that only OpenCHAMI refuses.
func validateOpenCHAMIParams(p membss.BootParams) error {
	for _, mac := range p.MACs {
		if !macAddress.MatchString(mac) {
			return invalidRequestError("invalid MAC address format: %s\n", mac)
		}
	}
	return nil
}

func (s *server) handleGetBootParams(w http.ResponseWriter, r *http.Request) {
	sel, all, err := parseHostSelection(r)
	if err != nil {
		writeProblemJSON(w, http.StatusBadRequest, err.Error())
		return
	}

	var found []membss.BootParams
	if all {
		found, err = s.store.All(r.Context())
	} else {
		found, err = s.store.Find(r.Context(), sel)
	}

	switch bssErr := asBSSError(err); {
	case bssErr != nil:
		writeProblemJSON(w, bssErr.Kind.HTTPStatus(), bssErr.Detail)
	case err != nil:
		writeInjectedFault(w, err)
	default:
		writeBSSResponse(w, found)
	}
}

// parseHostSelection reads the selected hosts, MAC addresses and NIDs of a GET, from the query and
// from the optional body.
func parseHostSelection(r *http.Request) (sel membss.BootParams, all bool, err error) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return sel, false, invalidRequestError("Failed to receive request body: %v", err)
	}

	q := r.URL.Query()
	names := strings.Join(q["name"], ",")
	macs := strings.Join(q["mac"], ",")
	nids := strings.Join(q["nid"], ",")
	hasQuery := names != "" || macs != "" || nids != ""
	if len(body) == 0 && !hasQuery {
		return sel, true, nil
	}
	if err := json.Unmarshal(body, &sel); err != nil && !hasQuery {
		return sel, false, invalidRequestError("Failed to interpret request body '%s': %v", body, err)
	}

	if names != "" {
		sel.Hosts = append(sel.Hosts, strings.Split(names, ",")...)
	}
	if macs != "" {
		sel.MACs = append(sel.MACs, strings.Split(macs, ",")...)
	}
	if nids != "" {
		for _, n := range strings.Split(nids, ",") {
			nid, err := strconv.ParseInt(n, 0, 32)
			if err != nil {
				return sel, false, invalidRequestError("Bad Request - Invalid nid '%s'", n)
			}
			sel.NIDs = append(sel.NIDs, int32(nid))
		}
	}
	return sel, false, nil
}

// writeSuccessWithToken responds to a successful write, with the new referral token if there is
// one.
func writeSuccessWithToken(w http.ResponseWriter, token string) {
	if token != "" {
		w.Header().Set("Bss-Referral-Token", token)
	}
	w.Header().Set("Content-Type", typeJSON)
	w.WriteHeader(http.StatusOK)
}

func (s *server) handlePutBootParams(w http.ResponseWriter, r *http.Request, p membss.BootParams) {
	token, err := s.store.Put(r.Context(), p)
	if err != nil {
		writeInjectedFault(w, err)
		return
	}
	writeSuccessWithToken(w, token)
}

// runBeforeStoreHook lets other writes happen between the read and the store of a PATCH or a
// phone-home call.
func (s *server) runBeforeStoreHook() {
	if s.beforeStore != nil {
		s.beforeStore()
		return
	}
	runtime.Gosched()
}

func (s *server) handlePatchBootParams(w http.ResponseWriter, r *http.Request, p membss.BootParams) {
	err := s.store.Patch(r.Context(), p, s.runBeforeStoreHook)
	switch bssErr := asBSSError(err); {
	case bssErr != nil:
		writeProblemJSON(w, http.StatusNotFound, "Not Found: "+bssErr.Detail)
	case err != nil:
		writeInjectedFault(w, err)
	default:
		writeSuccessWithToken(w, "")
	}
}

func (s *server) handleEndpointHistory(w http.ResponseWriter, r *http.Request) {
	q := r.URL.Query()
	lines, err := s.store.EndpointHistory(r.Context(), strings.Join(q["name"], ""), strings.Join(q["endpoint"], ""))
	switch bssErr := asBSSError(err); {
	case bssErr != nil:
		writeProblemJSON(w, http.StatusInternalServerError, bssErr.Detail)
	case err != nil:
		writeInjectedFault(w, err)
	default:
		writeBSSResponse(w, lines)
	}
}
