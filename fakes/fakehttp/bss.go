package fakehttp

import (
	"encoding/json"
	"errors"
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
	mux.HandleFunc("/boot/v1/hosts", s.handleBSSHosts)
	mux.HandleFunc("/boot/v1/dumpstate", requireMethod(http.MethodGet, s.handleBSSDumpState))
	mux.HandleFunc("/boot/v1/endpoint-history", requireMethod(http.MethodGet, s.handleEndpointHistory))
	mux.HandleFunc("/boot/v1/scn", requireMethod(http.MethodPost, func(http.ResponseWriter, *http.Request) {}))
	s.routeCloudInit(mux)
	if !s.OpenCHAMI {
		mux.HandleFunc("/boot/v1/service/", requireMethod(http.MethodGet, s.handleBSSServiceStatus))
		mux.HandleFunc("/boot/v1/", func(w http.ResponseWriter, _ *http.Request) {
			_, _ = io.WriteString(w, "Hello World!")
		})
		return
	}
	for _, path := range []string{"status", "status/all", "version", "hsm", "storage/status"} {
		mux.HandleFunc("/boot/v1/service/"+path, s.handleBSSServiceStatus)
	}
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
	case http.MethodPost:
		write = s.handlePostBootParams
	case http.MethodPatch:
		write = s.handlePatchBootParams
	case http.MethodDelete:
		write = s.handleDeleteBootParams
	default:
		writeMethodNotAllowed(w, "GET,PUT,POST,PATCH,DELETE")
		return
	}
	// Data after the first JSON value and unknown fields are ignored.
	var p membss.BootParams
	err := json.NewDecoder(r.Body).Decode(&p)
	if err == nil && s.OpenCHAMI {
		err = validateOpenCHAMIParams(r.Method, p)
	}
	if err != nil {
		writeProblemJSON(w, http.StatusBadRequest, "Bad Request: "+err.Error())
		return
	}
	write(w, r, p)
}

// invalidRequestError returns a Refusal with the service's text.
func invalidRequestError(format string, args ...any) error {
	return &membss.Error{Kind: lifecycle.Invalid, Detail: fmt.Sprintf(format, args...)}
}

var (
	macAddress = regexp.MustCompile(`^([0-9A-Fa-f]{2}:){5}[0-9A-Fa-f]{2}$`)
	nodeXName  = regexp.MustCompile(`^x[0-9]{1,4}c[0-7]s[0-9]+b[0-9]+n[0-9]+$`)
)

// validateOpenCHAMIParams returns an error for parameters that only OpenCHAMI refuses.
func validateOpenCHAMIParams(method string, p membss.BootParams) error {
	for _, mac := range p.MACs {
		if !macAddress.MatchString(mac) && method != http.MethodDelete {
			return invalidRequestError("invalid MAC address format: %s\n", mac)
		}
	}
	for _, host := range p.Hosts {
		if !nodeXName.MatchString(host) && method == http.MethodPost {
			return invalidRequestError("invalid xname: %s", host)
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
	switch no := asBSSError(err); {
	case no != nil:
		writeProblemJSON(w, no.Kind.HTTPStatus(), no.Detail)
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
	names, macs, nids := strings.Join(q["name"], ","), strings.Join(q["mac"], ","), strings.Join(q["nid"], ",")
	asked := names != "" || macs != "" || nids != ""
	if len(body) == 0 && !asked {
		return sel, true, nil
	}
	if err := json.Unmarshal(body, &sel); err != nil && !asked {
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

// writeSuccessWithToken answers a successful write, with the new referral token if there is one.
func writeSuccessWithToken(w http.ResponseWriter, status int, token string) {
	if token != "" {
		w.Header().Set("Bss-Referral-Token", token)
	}
	w.Header().Set("Content-Type", typeJSON)
	w.WriteHeader(status)
}

func (s *server) handlePutBootParams(w http.ResponseWriter, r *http.Request, p membss.BootParams) {
	token, err := s.store.Put(r.Context(), p)
	if err != nil {
		writeInjectedFault(w, err)
		return
	}
	writeSuccessWithToken(w, http.StatusOK, token)
}

func (s *server) handlePostBootParams(w http.ResponseWriter, r *http.Request, p membss.BootParams) {
	token, err := s.store.Post(r.Context(), p)
	switch no := asBSSError(err); {
	case no != nil:
		writeProblemJSON(w, http.StatusBadRequest, "Bad Request: "+no.Detail)
	case err != nil:
		writeInjectedFault(w, err)
	default:
		writeSuccessWithToken(w, http.StatusCreated, token)
	}
}

// runBeforeStoreHook lets other writes happen between the read and the store of a PATCH or a
// phone-home call.
func (s *server) runBeforeStoreHook() {
	if s.BeforeStore != nil {
		s.BeforeStore()
		return
	}
	runtime.Gosched()
}

func (s *server) handlePatchBootParams(w http.ResponseWriter, r *http.Request, p membss.BootParams) {
	err := s.store.Patch(r.Context(), p, s.runBeforeStoreHook)
	switch no := asBSSError(err); {
	case no != nil:
		writeProblemJSON(w, http.StatusNotFound, "Not Found: "+no.Detail)
	case err != nil:
		writeInjectedFault(w, err)
	default:
		writeSuccessWithToken(w, http.StatusOK, "")
	}
}

func (s *server) handleDeleteBootParams(w http.ResponseWriter, r *http.Request, p membss.BootParams) {
	err := s.store.Delete(r.Context(), p)
	switch no := asBSSError(err); {
	case no != nil:
		writeProblemJSON(w, http.StatusBadRequest, no.Detail)
	case err != nil:
		writeInjectedFault(w, err)
	default:
		writeSuccessWithToken(w, http.StatusOK, "")
	}
}

func (s *server) handleEndpointHistory(w http.ResponseWriter, r *http.Request) {
	q := r.URL.Query()
	lines, err := s.store.EndpointHistory(r.Context(), strings.Join(q["name"], ""), strings.Join(q["endpoint"], ""))
	switch no := asBSSError(err); {
	case no != nil:
		writeProblemJSON(w, http.StatusInternalServerError, no.Detail)
	case err != nil:
		writeInjectedFault(w, err)
	default:
		writeBSSResponse(w, lines)
	}
}

func (s *server) handleBSSHosts(w http.ResponseWriter, r *http.Request) {
	switch r.Method {
	case http.MethodGet:
	case http.MethodPost:
		w.Header().Set("Content-Type", typeJSON)
		w.Header().Set("Cache-Control", "no-cache")
		w.WriteHeader(http.StatusNoContent)
		return
	default:
		writeMethodNotAllowed(w, "GET,POST")
		return
	}
	var found []membss.Component
	err := s.store.WithNodeView(r.Context(), "", func(v membss.NodeView) (err error) {
		found, err = findRequestedComponents(v, r)
		return err
	})
	switch no := asBSSError(err); {
	case no != nil:
		writeProblemJSON(w, no.Kind.HTTPStatus(), no.Detail)
	case err != nil:
		writeInjectedFault(w, err)
	default:
		writeBSSResponse(w, found)
	}
}

// findRequestedComponents returns the components in the query, or an error for the first unknown
// one.
func findRequestedComponents(v membss.NodeView, r *http.Request) ([]membss.Component, error) {
	var found []membss.Component
	asked := false
	for _, by := range []struct {
		key, unknown string
		find         func(string) (membss.Component, bool, error)
	}{
		{
			"name", "Unknown host name", func(n string) (membss.Component, bool, error) {
				c, ok := v.ComponentByXName(n)
				return c, ok, nil
			},
		},
		{
			"mac", "Unknown MAC address", func(m string) (membss.Component, bool, error) {
				c, ok := v.ComponentByMAC(m)
				return c, ok, nil
			},
		},
		{"nid", "Unknown NID", func(n string) (membss.Component, bool, error) {
			nid, err := strconv.ParseInt(n, 0, 64)
			c, ok := v.ComponentByNID(nid)
			return c, ok, err
		}},
	} {
		value := strings.Join(r.URL.Query()[by.key], ",")
		if value == "" {
			continue
		}
		asked = true
		for _, one := range strings.Split(value, ",") {
			c, ok, err := by.find(one)
			if err != nil {
				return nil, invalidRequestError("Bad Request - Invalid nid '%s'", one)
			}
			if !ok {
				return nil, &membss.Error{
					Kind: lifecycle.NotFound, Detail: fmt.Sprintf("Not Found - %s '%s'", by.unknown, one),
				}
			}
			found = append(found, c)
		}
	}
	if !asked {
		return v.Components(), nil
	}
	return found, nil
}

func (s *server) handleBSSDumpState(w http.ResponseWriter, r *http.Request) {
	var state struct {
		Components []membss.Component
		Params     []membss.BootParams
	}
	params, err := s.store.All(r.Context())
	if err == nil {
		err = s.store.WithNodeView(r.Context(), "", func(v membss.NodeView) error {
			state.Components = v.Components()
			return nil
		})
	}
	if err != nil {
		writeInjectedFault(w, err)
		return
	}
	for _, p := range params {
		p.CloudInit = membss.CloudInit{}
		state.Params = append(state.Params, p)
	}
	writeBSSResponse(w, state)
}

// errCrashed simulates a crash of the service, which closes the connection without an answer.
var errCrashed = errors.New("the service crashed")

// handleBSSServiceStatus answers requests for the service's status. As in hms-bss, the words in the
// path select the content.
func (s *server) handleBSSServiceStatus(w http.ResponseWriter, r *http.Request) {
	path := strings.ToUpper(r.URL.Path)
	has := func(word string) bool { return strings.Contains(path, word) || strings.Contains(path, "ALL") }
	var told struct {
		Version string            `json:"bss-version,omitempty"`
		Status  string            `json:"bss-status,omitempty"`
		HSM     string            `json:"bss-status-hsm,omitempty"`
		Etcd    string            `json:"bss-status-etcd,omitempty"`
		Storage map[string]string `json:"bss-storage-backend,omitempty"`
	}
	status := http.StatusOK
	if has("STATUS") && !strings.Contains(path, "STORAGE") {
		told.Status = "running"
	}
	if has("VERSION") {
		if told.Version = s.Version; s.Version == "" {
			told.Version, status = "error", http.StatusInternalServerError
		}
	}
	if has("HSM") {
		told.HSM = "connected"
		// Without an HSM, the real service crashes with a nil pointer.
		if err := s.store.WithNodeView(r.Context(), "", simulateCrashWithoutHSM); errors.Is(err, errCrashed) {
			dropConnection(w)
			return
		}
	}
	switch {
	case s.OpenCHAMI && has("STORAGE"):
		told.Storage = map[string]string{"name": "etcd", "status": "connected"}
	case !s.OpenCHAMI && has("ETCD"):
		told.Etcd = "connected"
	}
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(told)
}

func simulateCrashWithoutHSM(v membss.NodeView) error {
	if v.IsInventoryFromFile() {
		return errCrashed
	}
	return nil
}
