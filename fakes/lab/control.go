package lab

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
)

// Node is the current state of one machine of the lab.
type Node struct {
	Name       string `json:"name"`
	Generation int    `json:"generation"` // starts at 1, and grows with each installation
	BootID     string `json:"bootID"`     // ID of the last boot
	Image      string `json:"image"`      // metal.server of the last boot; without CSM, the installed image
	Power      string `json:"power"`      // "on" or "off"
	Up         bool   `json:"up"`         // the operating system is reachable
	Finished   bool   `json:"finished"`   // cloud-init has finished
	Armed      bool   `json:"armed"`      // its next network boot starts an installation
}

// labInfo is the response body of GET /lab/.
type labInfo struct {
	Dir string `json:"dir"`
}

// newGatewayHandler returns the handler of the gateway: the site's services, the token endpoint,
// and the control endpoint of the lab.
func (l *Lab) newGatewayHandler(services http.Handler, issuer *tokenIssuer) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("POST /oauth/token", issuer.handleTokenRequest)
	mux.HandleFunc("GET /oauth/keys", func(w http.ResponseWriter, _ *http.Request) { writeJSON(w, issuer.keys) })
	mux.Handle("/lab/", l.newControlHandler())
	mux.Handle("/", services)
	return mux
}

func writeJSON(w http.ResponseWriter, v any) {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(v)
}

// newViolationsResponse returns the response body of GET /lab/check.
func newViolationsResponse(violations []fakes.Violation) any {
	type violation struct {
		Invariant string `json:"invariant"`
		Detail    string `json:"detail"`
	}
	list := []violation{}
	for _, v := range violations {
		list = append(list, violation(v))
	}
	return map[string]any{"breaches": list}
}

// Nodes returns the current state of all machines, sorted by name. It does not trigger injected
// faults, and the cluster does not record the call.
func (l *Lab) Nodes() []Node {
	var all []Node
	for _, n := range l.nodes {
		all = append(all, l.readNodeState(n))
	}
	return all
}

// readNodeState reads a node's state directly from the cluster, because a request over SSH or HTTP
// would trigger injected faults and would be recorded.
func (l *Lab) readNodeState(n lifecycle.Node) Node {
	m := l.cluster.Machine(n.Name)
	state := Node{Name: n.Name, Generation: m.Generation(), BootID: m.BootID(), Image: readBootedImage(m), Armed: true}
	for line := range strings.Lines(l.cluster.DescribeNodeState(n.Name)) {
		line = strings.TrimSuffix(line, "\n")
		_, _ = fmt.Sscanf(line, "power %s up %t finished %t", &state.Power, &state.Up, &state.Finished)
		if params, ok := strings.CutPrefix(line, "params "); ok {
			state.Armed = bss.IsDiskWipeArmed(bss.Entry{Params: params})
		}
		_, _ = fmt.Sscanf(line, "armed %t", &state.Armed) // only without CSM, after the parameters
	}
	return state
}
