package lab

import (
	"cmp"
	"encoding/json"
	"net/http"
	"regexp"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// budgetRequest names a PodDisruptionBudget to create or delete in the lab.
type budgetRequest struct {
	Namespace string `json:"namespace,omitempty"` // empty means "default"
	Name      string `json:"name"`
	// Labels selects the pods that the budget covers. If empty, it covers all pods in the
	// namespace.
	Labels         map[string]string `json:"labels,omitempty"`
	MaxUnavailable string            `json:"maxUnavailable,omitempty"` // "0" allows no disruption, ever
	MinAvailable   string            `json:"minAvailable,omitempty"`   // set either MinAvailable or MaxUnavailable
}

// cordonRequest names an administrator's cordon to set or remove in the lab.
type cordonRequest struct {
	Node string `json:"node"`
	By   string `json:"by,omitempty"` // shown in violations; not visible in Kubernetes
}

// lockRequest names an administrator's HSM lock on a BMC to set or remove in the lab.
type lockRequest struct {
	Node   string `json:"node"`
	By     string `json:"by,omitempty"` // By and Reason are informational; not visible in HSM
	Reason string `json:"reason,omitempty"`
}

// newControlHandler returns the handler of the control endpoint; see docs/reference/lab.md.
func (l *Lab) newControlHandler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /lab/{$}", func(w http.ResponseWriter, _ *http.Request) { writeJSON(w, labInfo{l.dir}) })
	mux.HandleFunc("GET /lab/check", func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, newViolationsResponse(l.Violations()))
	})
	mux.HandleFunc("GET /lab/nodes", func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, map[string]any{"nodes": l.Nodes()})
	})
	mux.HandleFunc("GET /lab/fault", func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, map[string]any{"unfired": append([]string{}, l.cluster.UnfiredFaults()...)})
	})

	mux.HandleFunc("POST /lab/fault", handleJSON(`{"op":"power.set","host":"ncn-w001","kind":"ignore"}`, l.injectFault))

	const budget = `{"namespace":"services","name":"web","labels":{"app":"web"},"maxUnavailable":"0"}`
	mux.HandleFunc("POST /lab/budget", handleJSON(budget, l.addDisruptionBudget))
	mux.HandleFunc("DELETE /lab/budget", handleJSON(budget, l.removeDisruptionBudget))

	const cordon = `{"node":"ncn-w001","by":"ops"}`
	mux.HandleFunc("POST /lab/cordon", handleJSON(cordon, l.cordonNode))
	mux.HandleFunc("DELETE /lab/cordon", handleJSON(cordon, l.uncordonNode))

	const lock = `{"node":"ncn-w001","by":"alice","reason":"firmware update"}`
	mux.HandleFunc("POST /lab/lock", handleJSON(lock, l.lockBMC))
	mux.HandleFunc("DELETE /lab/lock", handleJSON(lock, l.unlockBMC))

	mux.HandleFunc("POST /lab/replace", handleJSON(`{"node":"ncn-w001","part":"disks"}`, l.replaceBoardOrDisks))
	mux.HandleFunc("POST /lab/break", handleJSON(`{"image":"boot-images/IMAGE_ID"}`, l.makeImageUnbootable))
	mux.HandleFunc("POST /lab/installer", handleJSON(`{"node":"worker1","fault":"fails"}`, l.breakInstaller))

	const nodes = `{"nodes":["worker1"]}`
	mux.HandleFunc("POST /lab/need-reboot", handleJSON(nodes, l.requireReboot))
	mux.HandleFunc("POST /lab/updates", handleJSON(`{"nodes":["worker1"],"pending":["openssl"]}`, l.offerUpdates))
	mux.HandleFunc("POST /lab/crash", handleJSON(nodes, l.cutPower))
	return mux
}

// handleJSON returns a handler that decodes the request body and passes it to apply. It responds
// with 204, or with 400 and the error if decoding or apply fails. A decoding error shows example as
// a valid body.
func handleJSON[T any](example string, apply func(T) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var v T
		dec := json.NewDecoder(http.MaxBytesReader(w, r.Body, 1<<16))
		dec.DisallowUnknownFields()
		err := dec.Decode(&v)
		if err != nil {
			err = lifecycle.Invalid.Errorf("the body must look like %s: %w", example, err)
		} else {
			err = apply(v)
		}
		if err != nil {
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(http.StatusBadRequest)
			_ = json.NewEncoder(w).Encode(map[string]string{"error": err.Error()})
			return
		}
		w.WriteHeader(http.StatusNoContent)
	}
}

var intOrPercentPattern = regexp.MustCompile(`^[0-9]{1,6}%?$`)

func (l *Lab) addDisruptionBudget(b budgetRequest) error {
	if !l.cfg.hasKubernetes() {
		return lifecycle.Invalid.Errorf("only a lab with Kubernetes has PodDisruptionBudgets")
	}
	hasValidLimit := intOrPercentPattern.MatchString(b.MaxUnavailable + b.MinAvailable)
	hasBothLimits := b.MaxUnavailable != "" && b.MinAvailable != ""
	if b.Name == "" || !hasValidLimit || hasBothLimits {
		return lifecycle.Invalid.Errorf(
			"give a name, and one of maxUnavailable and minAvailable, such as \"0\" or \"50%%\"")
	}

	l.cluster.Kubernetes().AddBudget(kube.PodDisruptionBudget{
		Meta: kube.Meta{Namespace: b.Namespace, Name: b.Name}, Selector: &kube.Selector{MatchLabels: b.Labels},
		MaxUnavailable: b.MaxUnavailable, MinAvailable: b.MinAvailable,
	})
	return nil
}

func (l *Lab) removeDisruptionBudget(b budgetRequest) error {
	l.cluster.Kubernetes().RemoveBudget(cmp.Or(b.Namespace, "default"), b.Name)
	return nil
}

func (l *Lab) cordonNode(c cordonRequest) error {
	if err := l.checkKubernetesNodeExists(c.Node); err != nil {
		return err
	}
	l.cluster.Kubernetes().Cordon(c.Node, c.By)
	return nil
}

func (l *Lab) uncordonNode(c cordonRequest) error {
	if err := l.checkKubernetesNodeExists(c.Node); err != nil {
		return err
	}
	l.cluster.Kubernetes().Uncordon(c.Node)
	return nil
}

func (l *Lab) checkKubernetesNodeExists(node string) error {
	if _, ok := l.cluster.Kubernetes().Node(node); !ok {
		return lifecycle.Invalid.Errorf("there is no node %q in the lab's Kubernetes", node)
	}
	return nil
}

func (l *Lab) lockBMC(lock lockRequest) error {
	if !l.cfg.hasCSM() {
		return lifecycle.Invalid.Errorf("only a lab with CSM has locks")
	}
	if l.cluster.Machine(lock.Node) == nil {
		return lifecycle.Invalid.Errorf("there is no node %q in the lab", lock.Node)
	}
	l.cluster.LockBMC(lock.Node, lock.By, lock.Reason)
	return nil
}

func (l *Lab) unlockBMC(lock lockRequest) error {
	l.cluster.UnlockBMC(lock.Node)
	return nil
}
