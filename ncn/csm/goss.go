package csm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// SwitchAdmin is the name of the switch administrator's password in Site.Credentials. Without it,
// the tests that need it fail.
const SwitchAdmin = "switch-admin"

const (
	upgradeSuites   = "ncn-upgrade-tests-"
	exitNoSuchSuite = 66 // of validate.sh
)

// goss is the [ncn.Tester] of CSM. It runs the suites of csm-testing over SSH, as HPE's rebuilds
// do: up to CSM 1.6.0, the nodes' goss servers often stay deaf after a boot.
type goss struct{}

// Suites follows docs-csm: Reboot_NCNs.md asks only for the health checks.
func (goss) Suites(t ncn.Task) []string {
	suites := []string{"ncn-healthcheck-" + string(t.Node.Role)}
	if slices.Contains([]ncn.Op{ncn.OpReboot, ncn.OpMaintain, ncn.OpUncordon}, t.Op) {
		return suites
	}
	return append(suites, upgradeSuites+string(t.Node.Role))
}

func (goss) Run(ctx context.Context, t ncn.Task, suite string) ([]ncn.Test, error) {
	m := machineOf(t)
	password, err := readSwitchPassword(ctx, m)
	if err != nil {
		return nil, err
	}
	cmd := scripts.Command("csm.validate", suite)
	cmd.ReadOnly = true
	cmd.Stdin = strings.NewReader(password.Reveal() + "\n")
	var output strings.Builder // the output can exceed the limit of Result
	cmd.Stdout = &limitedWriter{&output, maxOutputSize}
	out, err := m.run(ctx, cmd)
	if exit, ok := errors.AsType[*lifecycle.ExitError](err); ok {
		clean := *exit
		clean.Stderr = password.Redact(clean.Stderr)
		if exit.Status == exitNoSuchSuite {
			return nil, lifecycle.NotFound.Errorf("the node has no suite %s; see /opt/cray/tests/install/ncn/suites",
				suite)
		}
		return nil, fmt.Errorf("the suite cannot be run: %w", &clean)
	}
	if err != nil {
		return nil, err
	}
	tests, err := parseGoss([]byte(output.String()), password)
	if err != nil {
		return nil, fmt.Errorf("%w; it wrote %q", err,
			printable.SanitizeLine(password.Redact(string(out.Stderr)), maxMessage))
	}
	if strings.HasPrefix(suite, upgradeSuites) {
		excuseTest(ctx, m, tests, "k8s_nodes_ready", explainNodesNotReady)
		excuseTest(ctx, m, tests, "k8s-istio-pods-running", explainPendingGateways)
	}
	return tests, nil
}

// readSwitchPassword returns the password for a worker's tests of the switches (CASMINST-6734).
func readSwitchPassword(ctx context.Context, m machine) (lifecycle.Secret, error) {
	if m.Role != lifecycle.Worker || m.site.Credentials == nil {
		return lifecycle.Secret{}, nil
	}
	c, err := m.site.Credentials.Credential(ctx, SwitchAdmin)
	if errors.Is(err, lifecycle.NotFound) {
		return lifecycle.Secret{}, nil
	}
	if err == nil && strings.ContainsAny(c.Password.Reveal(), "\n\x00") {
		err = lifecycle.Invalid.Errorf("the password of %s contains a newline or NUL; correct it", SwitchAdmin)
	}
	return c.Password, err
}

// excuseTest reports a failed test as skipped, if Kubernetes explains the failure. HPE runs the
// suites after the uncordon, but here the cordon stays until they have passed. explain returns ""
// if it has no explanation, or no answer.
func excuseTest(
	ctx context.Context, m machine, tests []ncn.Test, id string, explain func(context.Context, machine) string,
) {
	isFailed := func(t ncn.Test) bool { return t.Failed() && strings.HasPrefix(t.Resource, "Command: "+id+":") }
	if m.site.Kube == nil || !slices.ContainsFunc(tests, isFailed) {
		return
	}
	why := printable.SanitizeLine(explain(ctx, m), maxMessage)
	if why == "" {
		return
	}
	for i, t := range tests {
		if isFailed(t) {
			tests[i].Skipped, tests[i].Message = true, why
		}
	}
	lifecycle.SetStepMessage(ctx, "the test "+id+" is skipped: "+why)
}

// explainNodesNotReady names the other nodes that are out, if this one is ready. The test fails for
// any cordon (csm-testing, goss-k8s-nodes-ready.yaml). The gates judge the other nodes.
func explainNodesNotReady(ctx context.Context, m machine) string {
	self, err := m.site.Kube.Node(ctx, m.Name)
	nodes := []kube.Node{self}
	if err != nil || !self.Unschedulable { // the node's own cordon is explanation enough
		nodes, _ = m.site.Kube.Nodes(ctx)
	}
	var out []string
	isSelfReady := false
	for _, n := range nodes {
		isReady, _ := n.Ready()
		isSelfReady = isSelfReady || isReady && n.Name == m.Name
		if !isReady || n.Unschedulable {
			out = append(out, n.Name)
		}
	}
	if !isSelfReady || len(out) == 0 {
		return ""
	}
	return m.Name + " is ready; cordoned or not ready: " + strings.Join(out, ", ")
}

// explainPendingGateways names the pods of Istio's gateways that wait for this cordoned worker.
// Each gateway has at least three pods, and no two may share a node (cray-istio, deployment.yaml).
func explainPendingGateways(ctx context.Context, m machine) string {
	self, err := m.site.Kube.Node(ctx, m.Name)
	if err != nil || m.Role != lifecycle.Worker || !self.Unschedulable {
		return ""
	}
	list, _ := m.site.Kube.Pods(ctx, kube.PodQuery{Namespace: "istio-system"})
	var waiting []string
	serves := map[string]bool{} // by the gateway's label
	for _, pod := range list.Pods {
		if !strings.Contains(pod.Name, "istio-ingressgateway") || pod.Phase == kube.Succeeded {
			continue
		}
		isReady, _ := pod.Ready()
		serves[pod.Labels["app"]] = serves[pod.Labels["app"]] || isReady
		switch {
		case pod.Node == "":
			waiting = append(waiting, pod.Name)
		case !isReady:
			return ""
		}
	}
	if len(waiting) == 0 || slices.Contains(slices.Collect(maps.Values(serves)), false) {
		return ""
	}
	return "each gateway serves, and these pods have no node while " + m.Name + " is cordoned: " +
		strings.Join(waiting, ", ")
}

// limitedWriter passes on at most left bytes.
type limitedWriter struct {
	to   io.Writer
	left int
}

func (w *limitedWriter) Write(p []byte) (int, error) {
	if w.left -= len(p); w.left < 0 {
		return 0, lifecycle.Internal.Errorf("the output is too large")
	}
	return w.to.Write(p)
}
