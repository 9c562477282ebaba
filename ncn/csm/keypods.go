package csm

import (
	"context"
	"fmt"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// waitForKeyPods waits until the pods of a rebuilt worker with "etcd" or "speaker" in their names
// are ready, or have succeeded.
func waitForKeyPods(t ncn.Task) []lifecycle.Step {
	if !followsInstallation(t) {
		return nil
	}
	site, node := t.Host.Site(), t.Node.Name
	advice := "see kubectl get pods -A -o wide --field-selector spec.nodeName=" + node
	return wait{"the etcd and speaker pods on " + node, advice, servicesTimeout(site)}.step(site,
		lifecycle.Step{
			Summary: "wait until the key pods of " + node + " have started",
			Help:    "Check the pod that the reason names, then continue the job.",
		},
		func(ctx context.Context) (bool, string, error) {
			list, err := site.Kube.Pods(ctx, kube.PodQuery{Node: node})
			var bad []string
			for _, p := range list.Pods {
				isKey := strings.Contains(p.Name, "etcd") || strings.Contains(p.Name, "speaker")
				if why := whyPodIsDown(p); isKey && why != "" {
					bad = append(bad, fmt.Sprintf("%s on %s is %s", p.Ref(), node, why))
				}
			}
			return len(bad) == 0, joinReasons(bad), err
		})
}

func whyPodIsDown(p kube.Pod) string {
	switch isReady, why := p.Ready(); {
	case p.Phase == kube.Succeeded:
		return ""
	case !p.Deleting.IsZero():
		return "being deleted"
	case p.Phase != kube.Running:
		return string(p.Phase)
	case !isReady:
		return "not ready: " + strings.TrimSpace(why)
	}
	return ""
}
