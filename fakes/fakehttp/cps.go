package fakehttp

import (
	"cmp"
	"encoding/json"
	"net/http"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

// routeCPS serves the deployment of the Content Projection Service: listing and starting pods
// (version 2.2.0 of its API document). The responses were never compared with a real service, so
// details that the document omits are guessed.
func (s *server) routeCPS(mux *http.ServeMux) {
	mux.HandleFunc("GET /deployment", s.handleGetCPSDeployment)
	mux.HandleFunc("PUT /deployment", s.handlePutCPSDeployment)
	mux.HandleFunc("/deployment", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Allow", "GET, PUT")
		writeCPSProblem(w, http.StatusMethodNotAllowed, "Method Not Allowed", "fakehttp does not imitate this method")
	})
}

// writeCPSProblem writes a problem document with the media type in the API document.
func writeCPSProblem(w http.ResponseWriter, status int, title, detail string) {
	w.Header().Set("Content-Type", "application/json")
	writeIndentedJSON(w, status, map[string]any{
		"type": "about:blank", "title": title, "detail": detail, "status": status,
	})
}

// writeCPSError responds with an error. If the service is not installed, the response is the
// gateway's 404 without a body.
func (s *server) writeCPSError(w http.ResponseWriter, err error) {
	if lifecycle.KindOf(err) != lifecycle.NotFound {
		writeInjectedFault(w, err)
		return
	}
	if !s.internals.HasCPS() {
		w.WriteHeader(http.StatusNotFound)
		return
	}
	writeCPSProblem(w, http.StatusNotFound, "Not Found", err.Error())
}

// cpsContainers are the containers of a cm-pm pod.
var cpsContainers = [...]string{"cray-cps-cm", "cray-cps-pm", "istio-proxy"}

// handleGetCPSDeployment serves GET /deployment[?nodes=a,b].
func (s *server) handleGetCPSDeployment(w http.ResponseWriter, r *http.Request) {
	all, err := s.internals.ListCPSWorkers(r.Context(), parseNodesQuery(r.URL.Query()["nodes"])...)
	if err != nil {
		s.writeCPSError(w, err)
		return
	}

	response := []any{}
	for _, host := range all {
		response = append(response, map[string]any{
			"node": host.Node, "podname": cmp.Or(host.Pod, "NA"), "cpspods": cpsContainerStatuses(host),
		})
	}
	writeCFSResponse(w, http.StatusOK, response)
}

func cpsContainerStatuses(host csm.Projector) []any {
	list := []any{}
	if host.Pod == "" {
		return list
	}
	for _, name := range cpsContainers {
		list = append(list, map[string]any{
			"name": name, "readiness": host.State == "running", "restartcount": 0, "state": host.State,
		})
	}
	return list
}

// parseNodesQuery parses both forms of a list in a query: nodes=a,b and nodes=a&nodes=b.
func parseNodesQuery(values []string) []string {
	var nodes []string
	for _, node := range strings.Split(strings.Join(values, ","), ",") {
		if node != "" {
			nodes = append(nodes, node)
		}
	}
	return nodes
}

// handlePutCPSDeployment serves PUT /deployment. The known nodes get their pods even if another
// node is unknown.
func (s *server) handlePutCPSDeployment(w http.ResponseWriter, r *http.Request) {
	var body struct {
		Nodes []string `json:"nodes"`
		Pods  int      `json:"numpods"`
	}
	if err := json.NewDecoder(r.Body).Decode(&body); err != nil {
		writeCPSProblem(w, http.StatusBadRequest, "Bad Request", "Request body is not valid JSON")
		return
	}
	if len(body.Nodes) == 0 && body.Pods > 0 {
		writeCPSProblem(w, http.StatusBadRequest, "Bad Request", "fakehttp does not imitate numpods")
		return
	}

	var unknown error
	for _, node := range body.Nodes {
		switch err := s.Cluster.CPS().Project(r.Context(), node); {
		case lifecycle.KindOf(err) == lifecycle.NotFound:
			unknown = err
		case err != nil:
			writeInjectedFault(w, err)
			return
		}
	}

	if unknown != nil {
		s.writeCPSError(w, unknown)
		return
	}
	w.WriteHeader(http.StatusOK)
}
