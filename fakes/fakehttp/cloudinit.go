package fakehttp

import (
	"encoding/json"
	"io"
	"net"
	"net/http"
	"strings"

	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/membss"
)

// callerIP returns the address that identifies the calling node: the last one in X-Forwarded-For,
// or else the peer's.
func callerIP(r *http.Request) string {
	if forwarded := r.Header.Get("X-Forwarded-For"); forwarded != "" {
		parts := strings.Split(forwarded, ",")
		return strings.TrimSpace(parts[len(parts)-1])
	}

	host, _, err := net.SplitHostPort(r.RemoteAddr)
	if err != nil {
		return r.RemoteAddr
	}
	return host
}

var errNoKey = &membss.Error{Kind: lifecycle.NotFound, Detail: "Not Found"}

// handleMetaData serves cloud-init's meta-data, and queries for a single key
// ("Global.first-master-hostname").
func (s *server) handleMetaData(w http.ResponseWriter, r *http.Request) {
	var value any
	err := s.store.WithNodeView(r.Context(), "", func(view membss.NodeView) (err error) {
		value, err = metaDataForIP(view, callerIP(r), r.URL.Query()["key"])
		return err
	})

	switch bssErr := asBSSError(err); {
	case bssErr != nil:
		writeProblemJSON(w, http.StatusNotFound, bssErr.Detail)
	case err != nil:
		writeInjectedFault(w, err)
	default:
		w.WriteHeader(http.StatusOK)
		_ = json.NewEncoder(w).Encode(value)
	}
}

func metaDataForIP(view membss.NodeView, ip string, keys []string) (any, error) {
	data := map[string]any{"Global": view.GlobalMetaData()}
	var path []string
	if len(keys) > 0 {
		path = strings.Split(keys[0], ".")
	}

	if len(path) == 0 || path[0] != "Global" {
		own, _ := cloudInitDataForIP(view, ip)
		role, _ := own.MetaData["shasta-role"].(string)
		merged := deepMerge(view.FirstBootData(role).CloudInit.MetaData, own.MetaData)
		merged["Global"] = data["Global"]
		data = merged
	}

	var at any = data
	for _, key := range path {
		object, _ := at.(map[string]any)
		next, ok := object[key]
		if !ok {
			return nil, errNoKey
		}
		at = next
	}
	return at, nil
}

// cloudInitDataForIP returns the cloud-init data of the calling node, with the service's additions
// to the meta-data. An unknown caller gets the data of "Default".
func cloudInitDataForIP(view membss.NodeView, ip string) (membss.CloudInit, string) {
	xname, known := view.XNameByIP(ip)
	comp, found := view.ComponentByXName(xname)
	data := view.FirstBootData(xname, comp.Role, "Default").CloudInit
	if data.MetaData == nil {
		data.MetaData = map[string]any{}
	}
	data.MetaData["instance-id"] = view.NewInstanceID(xname)
	if !known || !found {
		return data, xname
	}

	defaults := map[string]string{"local-hostname": xname, "shasta-type": comp.Role, "shasta-role": comp.SubRole}
	for key, value := range defaults {
		if data.MetaData[key] == nil {
			data.MetaData[key] = value
		}
	}
	return data, xname
}

// deepMerge merges the node's own data into those of its role. Values other than objects are
// replaced.
func deepMerge(under, over map[string]any) map[string]any {
	if under == nil {
		under = map[string]any{}
	}
	for key, value := range over {
		u, isObject := under[key].(map[string]any)
		if o, ok := value.(map[string]any); ok && isObject {
			value = deepMerge(u, o)
		}
		under[key] = value
	}
	return under
}

// handleUserData responds to cloud-init with #cloud-config.
func (s *server) handleUserData(w http.ResponseWriter, r *http.Request) {
	var text string
	err := s.store.WithNodeView(r.Context(), "", func(view membss.NodeView) error {
		own, xname := cloudInitDataForIP(view, callerIP(r))
		role, _ := own.MetaData["shasta-role"].(string)
		merged := deepMerge(view.FirstBootData(role).CloudInit.UserData, own.UserData)
		if name := own.MetaData["local-hostname"]; merged["local-hostname"] == nil && name != nil {
			merged["local-hostname"] = name
		}

		body, err := yaml.Marshal(merged) // go-yaml version 2, as in the real service
		text = "#cloud-config\n" + string(body)
		view.RecordFetch(xname, "user-data")
		return err
	})
	if err != nil {
		writeInjectedFault(w, err)
		return
	}

	w.Header().Set("Content-Type", "text/yaml")
	w.WriteHeader(http.StatusOK)
	_, _ = io.WriteString(w, text)
}

// handlePhoneHome stores a node's phone-home message.
func (s *server) handlePhoneHome(w http.ResponseWriter, r *http.Request) {
	var message membss.PhoneHome
	if json.NewDecoder(r.Body).Decode(&message) != nil {
		writeProblemJSON(w, http.StatusBadRequest, "Bad Request")
		return
	}

	stored, err := s.store.PhoneHome(r.Context(), callerIP(r), message, s.runBeforeStoreHook)
	switch bssErr := asBSSError(err); {
	case bssErr != nil:
		writeProblemJSON(w, http.StatusNotFound, bssErr.Detail)
	case err != nil:
		writeInjectedFault(w, err)
	default:
		writeBSSResponse(w, stored)
	}
}
