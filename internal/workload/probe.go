package workload

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// ProbeNamespace holds only probe pods. kube/kubeclient/clusterrole.yaml creates it.
const ProbeNamespace = "lifecycle-probe"

// ErrCannotProbe means that something other than a fault of the node prevents the probe: RBAC,
// admission control, a missing namespace, or the workloads of a node that was not drained.
const ErrCannotProbe = lifecycle.Sentinel("the probe pod is refused")

// ErrNotStarted distinguishes a node that fails the probe from a probe that has no result, for
// example because the API server is down.
const ErrNotStarted = lifecycle.Sentinel("the node has not started the probe pod")

// probeManifest takes the pod's name, the Node's name and UID, and the container's resources. The
// pod meets the restricted Pod Security Standard. Its image does not exist, so it needs no registry
// and never runs anything.
//
// A leftover must not block a drain. The pod therefore has a controller, and has no grace period,
// which would leave it terminating forever on a node with a broken network plugin.
const probeManifest = `{
  "apiVersion": "v1",
  "kind": "Pod",
  "metadata": {
    "name": %[1]q,
    "ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": %[2]q, "uid": %[3]q, "controller": true}]
  },
  "spec": {
    "nodeName": %[2]q,
    "restartPolicy": "Never",
    "activeDeadlineSeconds": 300,
    "terminationGracePeriodSeconds": 0,
    "automountServiceAccountToken": false,
    "enableServiceLinks": false,
    "tolerations": [{"operator": "Exists"}],
    "securityContext": {"runAsNonRoot": true, "runAsUser": 65535, "seccompProfile": {"type": "RuntimeDefault"}},
    "containers": [{
      "name": "probe",
      "image": "probe.invalid/absent:1",
      "imagePullPolicy": "Never",
      "resources": %[4]s,
      "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}}
    }]
  }
}`

// smallResources satisfy quotas, and keep a LimitRange's defaults from making the pod too large.
const smallResources = `{"requests": {"cpu": "0", "memory": "0"}, "limits": {"cpu": "500m", "memory": "128Mi"}}`

// Probe finds out whether a node can start pods, by creating one. It trusts only a pod that it has
// created itself, because a leftover may have started before the node's last change.
type Probe struct {
	API  kube.API
	Node string

	pod       string // name of the current pod; set before the request, whose response may be lost
	rejection string // the kubelet's last reason for rejecting a pod, until it admits one
	hasFailed bool
}

// HasFailed reports whether one of the probe's pods has ended without a sandbox.
func (p *Probe) HasFailed() bool { return p.hasFailed }

// Poll returns nil once the probe pod has a sandbox and a network. It creates the pod if necessary,
// and replaces one that has failed. Call Remove after the last poll.
//
// Errors: [ErrNotStarted] until the pod has a sandbox, [ErrCannotProbe], and those of the API.
func (p *Probe) Poll(ctx context.Context) error {
	pods, err := p.listPods(ctx)
	if err != nil {
		return err
	}

	if i := slices.IndexFunc(pods, func(pod kube.Pod) bool { return pod.Name == p.pod }); i >= 0 {
		switch pod := pods[i]; {
		case hasSandbox(pod):
			return nil
		case !pod.IsFinished():
			if isAdmitted := len(pod.Conditions) > 0; isAdmitted {
				p.rejection = ""
			}
			return p.notStartedError()
		case pod.Reason != "DeadlineExceeded":
			if err := p.checkRejectionCounts(ctx, pod.Reason); err != nil {
				return err
			}
			p.rejection = pod.Reason
		}
		p.hasFailed = true
	}

	_ = p.deletePods(ctx, pods) // old pods do not block the new one, and Remove tries again
	p.pod = "probe-" + strings.ToLower(rand.Text()[:10])
	if err := p.createPod(ctx, p.pod, p.API.CreateObject); err != nil {
		return err
	}
	return p.notStartedError()
}

func (p *Probe) notStartedError() error {
	err := lifecycle.Precondition.Errorf("%w in namespace %s", ErrNotStarted, ProbeNamespace)
	if p.rejection != "" {
		return fmt.Errorf("%w: the kubelet has rejected it (%.100q)", err, p.rejection)
	}
	return err
}

// checkRejectionCounts returns [ErrCannotProbe] if the kubelet's reason for rejecting the pod says
// nothing about the node's health (kubernetes, pkg/kubelet/lifecycle/predicate.go). A drained node
// without room for one pod is broken, for example by a typo in maxPods.
func (p *Probe) checkRejectionCounts(ctx context.Context, reason string) error {
	if reason == "NodeAffinity" {
		return fmt.Errorf("%w: admission control has added a node selector that excludes the node", ErrCannotProbe)
	}
	if !strings.HasPrefix(reason, "OutOf") {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	list, err := p.API.Pods(ctx, kube.PodQuery{Node: p.Node})
	if err != nil {
		return err
	}
	isMovable := func(pod kube.Pod) bool {
		staysAfterDrain := pod.IsMirror() || pod.ToleratesCordon || ownerOf(pod).IsDaemonSet()
		return !staysAfterDrain && !pod.IsFinished()
	}
	if slices.ContainsFunc(list.Pods, isMovable) {
		return fmt.Errorf("%w: the node's workloads leave no room for it (%.100q)", ErrCannotProbe, reason)
	}
	return nil
}

// hasSandbox reports whether the runtime has created the pod's sandbox and network. Before
// Kubernetes 1.29, kubelets do not report PodReadyToStartContainers by default, but they look for
// the image only after those steps. The admission plugin AlwaysPullImages makes them try a pull.
func hasSandbox(pod kube.Pod) bool {
	statuses := map[string]string{}
	for _, c := range pod.Conditions {
		statuses[c.Type] = c.Status
	}
	if status, isReported := statuses[sandboxCondition]; isReported {
		return status == "True"
	}
	return statuses["Initialized"] == "True" && slices.ContainsFunc(pod.Containers, func(c kube.Container) bool {
		return slices.Contains([]string{"ErrImageNeverPull", "ErrImagePull", "ImagePullBackOff"}, c.Waiting)
	})
}

// CheckAllowed sends the probe pod as a server-side dry run. If an admission webhook does not
// support dry runs, only RBAC is verified.
//
// Errors: [ErrCannotProbe], and any error from the API.
func (p *Probe) CheckAllowed(ctx context.Context) error {
	err := p.createPod(ctx, "probe", p.API.DryRun().CreateObject)
	if errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	return err
}

func (p *Probe) createPod(
	ctx context.Context, name string, create func(context.Context, kube.ObjectQuery, json.RawMessage) error,
) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	node, err := p.API.Node(ctx, p.Node)
	if err != nil {
		return err
	}

	q := kube.ObjectQuery{Version: "v1", Resource: "pods", Namespace: ProbeNamespace, Name: name}
	refusal := create(ctx, q, fmt.Appendf(nil, probeManifest, name, node.Name, node.UID, smallResources))
	if !isRefusal(refusal) {
		return refusal
	}

	// A LimitRange gives a container without resources values within its minimum and maximum
	// (kubernetes, SetDefaults_LimitRangeItem in pkg/apis/core/v1/defaults.go).
	err = create(ctx, q, fmt.Appendf(nil, probeManifest, name, node.Name, node.UID, "{}"))
	if isRefusal(err) {
		return fmt.Errorf("%w: %w", ErrCannotProbe, refusal)
	}
	return err
}

// isRefusal accepts several kinds, because admission policies choose their own status.
func isRefusal(err error) bool {
	kind := lifecycle.KindOf(err)
	return kind == lifecycle.Denied || kind == lifecycle.Invalid || kind == lifecycle.NotFound
}

// Remove deletes the node's probe pods, including those that other processes have left behind.
func (p *Probe) Remove(ctx context.Context) error {
	pods, err := p.listPods(ctx)
	if err != nil {
		return err
	}
	return p.deletePods(ctx, pods)
}

func (p *Probe) listPods(ctx context.Context) ([]kube.Pod, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	list, err := p.API.Pods(ctx, kube.PodQuery{Namespace: ProbeNamespace, Node: p.Node})
	return slices.DeleteFunc(slices.Clone(list.Pods), func(pod kube.Pod) bool { return !isProbe(pod) }), err
}

// isProbe reports whether a Probe has created the pod. Other pods must never be force-deleted.
func isProbe(pod kube.Pod) bool {
	return pod.Namespace == ProbeNamespace && ownerOf(pod).Kind == "Node" && !pod.IsMirror()
}

func (p *Probe) deletePods(ctx context.Context, pods []kube.Pod) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	for _, pod := range pods {
		err := p.API.DeletePod(ctx, pod.Ref(), new(time.Duration))
		if err != nil && !errors.Is(err, lifecycle.NotFound) {
			return err
		}
	}
	return nil
}
