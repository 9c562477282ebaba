package fakehttp

import (
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle/internal/fakemodel/membss"
)

// routeSLS serves the search for hardware of hms-sls.
func (s *server) routeSLS(mux *http.ServeMux) {
	mux.HandleFunc("GET /v1/search/hardware", s.handleSearchSLSHardware)
}

// writeSLSResponse sends v like SLS, as JSON without a newline.
func writeSLSResponse(w http.ResponseWriter, v any) {
	text, err := json.Marshal(v)
	if err != nil {
		writeProblemJSON(w, http.StatusInternalServerError, "JSON marshal error")
		return
	}

	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(http.StatusOK)
	_, _ = w.Write(text)
}

// withSLSHardware calls f with the hardware in SLS: the loaded hardware in its original order, or
// else the cluster's nodes sorted by xname.
func (s *server) withSLSHardware(w http.ResponseWriter, r *http.Request, f func([]membss.SLSHardware)) {
	nodes, err := s.Cluster.Nodes(r.Context())
	if err != nil {
		writeInjectedFault(w, err)
		return
	}

	s.mu.Lock()
	if !s.slsSet {
		s.slsSet = true
		s.sls, s.slsErr = parseSLSHardware(s.SLS)
		if s.SLS == nil {
			now := time.Now()
			for _, n := range nodes {
				s.sls = append(s.sls, withLastUpdated(s.internals.SLSHardwareOf(n), now))
			}
			slices.SortFunc(s.sls, func(a, b membss.SLSHardware) int { return strings.Compare(a.XName, b.XName) })
		}
	}
	all, err := slices.Clone(s.sls), s.slsErr
	s.mu.Unlock()

	if err != nil {
		writeProblemJSON(w, http.StatusInternalServerError,
			"fakehttp.Config.SLS is not valid SLS hardware JSON: "+err.Error())
		return
	}
	f(all)
}

func parseSLSHardware(text []byte) ([]membss.SLSHardware, error) {
	if text == nil {
		return nil, nil
	}
	var all []membss.SLSHardware
	err := json.Unmarshal(text, &all)
	return all, err
}

func withLastUpdated(h membss.SLSHardware, now time.Time) membss.SLSHardware {
	h.LastUpdated = now.Unix()
	h.LastUpdatedTime = now.UTC().Round(time.Microsecond).String()
	return h
}

// handleSearchSLSHardware compares properties as text, so properties that are lists never match
// (hms-sls, SearchGenericHardware).
func (s *server) handleSearchSLSHardware(w http.ResponseWriter, r *http.Request) {
	wanted := map[string]string{}
	for key, values := range r.URL.Query() {
		property, isProperty := strings.CutPrefix(key, "extra_properties.")
		if isProperty && property == "" {
			writeProblemJSON(w, http.StatusBadRequest, "ExtraProperties search did not include the field name. "+
				"The ExtraProperties query should be of the form: extra_properties.{fieldname}={value}")
			return
		}
		if isProperty || slices.Contains([]string{"xname", "parent", "type", "class"}, key) {
			wanted[key] = values[0]
		}
	}
	if len(wanted) == 0 {
		writeProblemJSON(w, http.StatusBadRequest, "no conditions/properties with which to search")
		return
	}

	s.withSLSHardware(w, r, func(all []membss.SLSHardware) {
		var found []membss.SLSHardware
		for _, h := range all {
			if hardwareMatches(h, wanted) {
				found = append(found, h)
			}
		}
		writeSLSResponse(w, found)
	})
}

func hardwareMatches(h membss.SLSHardware, wanted map[string]string) bool {
	for key, want := range wanted {
		got := map[string]string{"xname": h.XName, "parent": h.Parent, "type": h.Type, "class": h.Class}[key]
		if property, ok := strings.CutPrefix(key, "extra_properties."); ok {
			v, there := h.ExtraProperties[property]
			if !there || v == nil {
				return false
			}
			if got, ok = v.(string); !ok {
				text, _ := json.Marshal(v) // it came from JSON
				got = string(text)
			}
		}
		if got != want {
			return false
		}
	}
	return true
}
