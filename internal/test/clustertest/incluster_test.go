package clustertest

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/podrun"
)

const (
	deployDir           = "../../../cmd/ncnctl/deploy/"
	controllerNamespace = "lifecycle-system"
	ncnctlImage         = "localhost/ncnctl:1"
)

// The pod reboots two nodes and leaves. Its successor reboots the third.
func (c *cluster) rebootFromInside(t *testing.T) {
	c.enableStartFirst(t)
	c.deployShop(t, "kiosk", map[string]string{"kiosk": "RollingUpdate"})
	client := c.startServiceClient(t, "kiosk", "kiosk")
	for _, g := range c.guests {
		c.runOn(t, g, "touch /run/reboot-required")
	}

	pods := c.installController(t, "1s", "drain: {startFirst: 5m}")
	pods.waitFor("a run that finds no work", func() bool { return strings.Contains(pods.readLogs(), "No nodes need") })

	client.stop()
	t.Logf("from inside: %d of %d requests failed", client.failed.Load(), client.sent.Load())
	require.Zero(t, client.failed.Load())
	require.Len(t, pods.started, 2)
	require.NotEqual(t, pods.started[0].Node, pods.started[1].Node)
	require.NotContains(t, pods.readLogs(), "safe-to-evict")
	require.Regexp(t, `lifecycle_timer_blocked\S+ 0`, pods.readMetrics())
	require.Empty(t, c.kubectl(t, "", "get nodes -o name -l lifecycle.ncnkit.io/waiting"))
	c.removeApp(t, controllerNamespace)
	c.removeApp(t, "kiosk")
}

// The pod is deleted twice: while it drains the canary, and while the canary soaks. The canary then
// restarts, which only the soak can notice. n2 must be spared.
func (c *cluster) deleteTheController(t *testing.T) {
	n1 := c.guests[0]
	boots := n1.countBoots(t)
	for _, g := range c.guests[:2] {
		c.runOn(t, g, "touch /run/reboot-required")
	}
	c.kubectl(t, "", "create namespace holdup")
	c.kubectl(t, podThatHoldsUpADrain, "-n holdup create -f -")
	c.waitForReadyPods(t, "holdup", 1)
	pods := c.installController(t, "1m", "")

	pods.waitFor("the drain of n1", func() bool { return c.isCordoned(t, "n1") })
	drainer := pods.deleteNewest()
	c.kubectl(t, "", "delete namespace holdup --wait=false")
	pods.waitFor("the canceled job", func() bool { return strings.Contains(pods.readLog(drainer), "reboot canceled") })
	require.Equal(t, boots, n1.countBoots(t))

	pods.waitFor("the soak of n1", func() bool {
		table, err := disruption.Read(t.Context(), c.kube)
		return err == nil && table.HasSoak("n1")
	})
	pods.deleteNewest()
	_, _ = c.pods.Run(c.ctx, n1.Node, lifecycle.Command{Name: "test", Script: "systemctl reboot", Fenced: true})
	pods.waitFor("a blocked timer", func() bool {
		isBlocked := regexp.MustCompile(`lifecycle_timer_blocked\S+ 1`).MatchString(pods.readMetrics())
		return isBlocked && n1.countBoots(t) == boots+2
	})

	require.Equal(t, "needed", c.runOn(t, c.guests[1], "[ ! -e /run/reboot-required ] || echo needed"))
	c.runOn(t, c.guests[1], "rm -f /run/reboot-required")
	c.waitUntilReady(t, n1)
	c.kubectl(t, "", "-n lifecycle-system exec deploy/ncnctl -- ncnctl unlock n1")
	pods.waitFor("the end of the block", func() bool {
		return regexp.MustCompile(`lifecycle_timer_last_call_failed\S+ 0`).MatchString(pods.readMetrics())
	})
	c.removeApp(t, controllerNamespace)
}

// This pod ignores SIGTERM, so its drain lasts long enough to be interrupted.
const podThatHoldsUpADrain = `apiVersion: apps/v1
kind: ReplicaSet
metadata: {name: holdup}
spec:
  selector: {matchLabels: {app: holdup}}
  template:
    metadata: {labels: {app: holdup}}
    spec:
      nodeSelector: {kubernetes.io/hostname: n1}
      terminationGracePeriodSeconds: 20
      containers: [{name: holdup, image: "localhost/busybox:1"}]
`

// installController applies in-cluster.yaml with these differences:
//   - the names of the two images
//   - no window, a short soak and a short interval
//   - siteLine, which may turn start-first on
//   - the API server's address and the volume of the service account, because this cluster has
//     neither kube-proxy nor the admission plugin that adds that volume
func (c *cluster) installController(t *testing.T, soak, siteLine string) *controllerPods {
	c.importNcnctlImage(t)
	manifest := readFile(t, deployDir+"in-cluster.yaml")
	for shipped, changed := range map[string]string{
		"registry.example/ncnctl:VERSION":          ncnctlImage,
		podrun.DefaultImage:                        busyboxImage,
		"            - --window=02:00-05:00 UTC\n": "",
		"--soak=30m":                               "--soak=" + soak,
		"--every=10m":                              "--every=5s",
		"    exec: pods\n":                         "    exec: pods\n    " + siteLine + "\n",
		"          env:\n": "          env:\n            - {name: KUBERNETES_SERVICE_HOST, value: " + hostIP + "}\n" +
			"            - {name: KUBERNETES_SERVICE_PORT, value: '6443'}\n",
		"volumeMounts:\n": "volumeMounts:\n" +
			"            - {name: account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount}\n",
		"volumes:\n": "volumes:\n        - {name: account, projected: {sources: " +
			"[{serviceAccountToken: {path: token}}, {configMap: {name: kube-root-ca.crt}}]}}\n",
	} {
		require.Equal(t, 1, strings.Count(manifest, shipped), shipped)
		manifest = strings.Replace(manifest, shipped, changed, 1)
	}
	c.waitFor(t, "the end of an earlier installation", func() bool {
		return c.kubectl(t, "", "get namespace --ignore-not-found "+controllerNamespace) == ""
	})
	c.kubectl(t, manifest, "apply -f -")

	pods := &controllerPods{cluster: c, t: t, logs: map[string]*process{}}
	t.Cleanup(func() { t.Log(pods.readLogs()) })
	return pods
}

// controllerPods follows the pods of in-cluster.yaml.
type controllerPods struct {
	cluster *cluster
	t       *testing.T
	started []kube.Pod
	logs    map[string]*process // by the pod's name
}

func (p *controllerPods) waitFor(what string, holds func() bool) {
	p.cluster.waitFor(p.t, what, func() bool {
		for _, pod := range p.cluster.listPods(p.t, kube.PodQuery{Namespace: controllerNamespace, Phase: kube.Running}) {
			if p.logs[pod.Name] == nil {
				p.started = append(p.started, pod)
				p.logs[pod.Name] = p.cluster.startProcess(p.t, "sh", "-c", `exec "$0" --kubeconfig=admin.conf "$@"`,
					*images+"/kubectl", "-n", controllerNamespace, "logs", "--follow", pod.Name)
			}
		}
		require.Less(p.t, len(p.started), 8, "the pod keeps moving")
		require.Less(p.t, strings.Count(p.readLogs(), "Error:"), 60, "the timer makes no progress")
		return holds()
	})
}

func (p *controllerPods) readLog(pod kube.Pod) string { return readFile(p.t, p.logs[pod.Name].log) }

func (p *controllerPods) readLogs() (text string) {
	for _, pod := range p.started {
		text += fmt.Sprintf("%s on %s:\n%s\n", pod.Name, pod.Node, p.readLog(pod))
	}
	return text
}

func (p *controllerPods) deleteNewest() kube.Pod {
	pod := p.started[len(p.started)-1]
	require.NoError(p.t, p.cluster.kube.DeletePod(p.t.Context(), pod.Ref(), nil))
	return pod
}

// readMetrics returns "" unless there is one pod, and it responds.
func (p *controllerPods) readMetrics() string {
	addresses := p.cluster.kubectl(p.t, "", "-n lifecycle-system get pods -o jsonpath={.items[*].status.podIP}")
	if len(strings.Fields(addresses)) != 1 {
		return ""
	}
	req, err := http.NewRequestWithContext(p.t.Context(), http.MethodGet, "http://"+addresses+":8080/metrics", nil)
	require.NoError(p.t, err)
	text, _ := fetchBody(
		&http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: 5 * time.Second},
		req,
	)
	return text
}

// importNcnctlImage follows ncnctl.Containerfile, and gives the image to each guest. The base is
// Debian's BusyBox, and the image also gets the libraries that a test build of ncnctl needs.
func (c *cluster) importNcnctlImage(t *testing.T) {
	if _, err := os.Stat(c.filePath("image")); err == nil {
		return
	}
	license, err := filepath.Abs("../../../LICENSE")
	require.NoError(t, err)
	archive := map[string]string{"ncnctl": *ncnctl, "LICENSE": license, "THIRD_PARTY_LICENSES": license}

	config := map[string]json.RawMessage{"Env": json.RawMessage(`["PATH=/bin"]`)}
	for line := range strings.Lines(readFile(t, deployDir+"ncnctl.Containerfile")) {
		switch instruction, args, _ := strings.Cut(strings.TrimSpace(line), " "); instruction {
		case "#":
		case "FROM":
			require.Equal(t, podrun.DefaultImage, args)
			c.runProgram(t, "", "install", "-D", *images+"/root/bin/busybox", "image/layer/bin/busybox")
			require.NoError(t, os.Symlink("busybox", c.filePath("image/layer/bin/sh")))
		case "COPY":
			files := strings.Fields(args)
			for _, name := range files[:len(files)-1] {
				require.Contains(t, archive, name)
				c.runProgram(t, "", "install", "-D", archive[name], "image/layer"+files[len(files)-1]+name)
			}
		case "USER":
			config["User"] = fmt.Appendf(nil, "%q", args)
		case "ENTRYPOINT":
			config["Entrypoint"] = json.RawMessage(args)
		default:
			require.Failf(t, "the test cannot follow the Containerfile", "%s", line)
		}
	}

	configJSON, err := json.Marshal(config)
	require.NoError(t, err)
	c.runProgram(t, "", "sh", "-ec", `
		cd image
		for library in $(ldd "$0" | grep -o '/[^ ]*'); do install -D "$library" "layer$library"; done
		tar cf layer.tar -C layer .
		printf '{"architecture": "amd64", "os": "linux", "config": %s, "rootfs": {"type": "layers", "diff_ids": ["%s"]}}' \
			"$1" "sha256:$(sha256sum layer.tar | cut -c-64)" >config.json
		printf '[{"Config": "config.json", "RepoTags": ["%s"], "Layers": ["layer.tar"]}]' "$2" >manifest.json
		tar cf ncnctl.tar manifest.json config.json layer.tar`, *ncnctl, string(configJSON), ncnctlImage)
	for _, g := range c.guests {
		require.NoError(t, os.Link(c.filePath("image/ncnctl.tar"), c.filePath(g.Name+"/ncnctl.tar")))
		c.runOn(t, g, "ctr --namespace k8s.io images import /ncnctl.tar")
	}
}
