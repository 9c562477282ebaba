package kubeadm_test

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/kubeadm"
)

const (
	server    = "kube-apiserver"
	scheduler = "kube-scheduler"
	manifests = "n/etc/kubernetes/manifests/"
)

// newMasterLab has the manifests that kubeadm 1.34.3 writes for testdata/rendered/cluster.txt.
// If LIFECYCLE_KUBEADM names a real kubeadm, that program renders the manifests of the join.
func newMasterLab(t *testing.T) *lab {
	l := newLab(t, lifecycle.Master)
	l.putMasterFiles()
	l.task.Outline.InService = true

	require.NoError(t, os.CopyFS(l.dir+"/cluster/rendered", os.DirFS("testdata/rendered")))
	for _, pod := range []string{"etcd", server, "kube-controller-manager", scheduler} {
		text := l.read("cluster/rendered/" + pod + ".yaml")
		text = strings.ReplaceAll(text, "/etc/kubernetes/pki", l.dir+"/m2/etc/kubernetes/pki")
		l.write("cluster/rendered/"+pod+".yaml", text)
		l.write(manifests+pod+".yaml", text)
	}
	l.write("cluster/kubeadm-config", l.read("cluster/kubeadm-config")+l.read("cluster/rendered/cluster.txt"))
	l.write("cluster/real-kubeadm", os.Getenv("LIFECYCLE_KUBEADM"))
	l.write("m2/run/empty", "")
	return l
}

func (l *lab) editManifest(pod, from, to string) {
	text := l.read(manifests + pod + ".yaml")
	require.Contains(l.t, text, from)
	l.write(manifests+pod+".yaml", strings.Replace(text, from, to, 1))
}

func (l *lab) listLosses() ([]ncn.Loss, error) {
	return kubeadm.Join(l.cfg).Losses(l.t.Context(), l.task)
}

func TestSettingsThatAJoinWouldDropAreLosses(t *testing.T) {
	const next, image = "\n    - ", "\n    image:"
	tests := map[string]struct {
		pod      string // default: the API server
		from, to string // a replacement in the manifest
		add      string // appended to the container's command
		lost     string // the setting that must be reported
	}{
		"a plain master": {},
		"a comment":      {add: "\n#- --v=2"},
		"other spelling": {from: "--secure-port=8443", to: "--secure_port" + next + "'8443'"},
		"a bare switch":  {from: "--allow-privileged=true", to: "--allow-privileged"},
		"an older mount": {from: "mountPath: /etc/ssl/certs", to: "mountPath: /etc/pki"},
		"a joined etcd": {
			pod: "etcd", from: "--initial-cluster=",
			to: "--initial-cluster-state=existing" + next + "--initial-cluster=m2=https://m2:2380,",
		},
		"an older etcd": {pod: "etcd", from: "--watch-progress", to: "--experimental-watch-progress"},
		"an older check": {
			pod: "etcd", from: "feature-gates=InitialCorruptCheck", to: "experimental-initial-corrupt-check",
		},
		"a port by number": {from: "port: probe-port", to: "port: 8443"},
		"an earlier join":  {from: "Threshold: 24", to: "Threshold: 60"}, // from the join's timeout of 10m

		"a removed flag":     {from: next + "--allow-privileged=true", lost: "--allow-privileged"},
		"a removed extraArg": {from: next + "--oidc-client-id=hunter2", lost: "--oidc-client-id"},
		"a removed check":    {pod: "etcd", from: next + "--feature-gates=", to: "\n#", lost: "--feature-gates"},
		"a patient probe":    {from: "failureThreshold: 8", to: "failureThreshold: 30", lost: "livenessProbe"},
		"a probe's path":     {from: "path: /readyz", to: "path: /readyz?hunter2", lost: "readinessProbe"},
		"a probe's port":     {pod: scheduler, from: "port: probe-port", to: "port: 80", lost: "livenessProbe"},
		"a removed probe":    {pod: "etcd", from: "readinessProbe:", to: "unused:", lost: "readinessProbe"},
		"a longer start":     {pod: "etcd", from: "Threshold: 24", to: "Threshold: 99", lost: "startupProbe"},

		"CPU in cores":               {from: "cpu: 250m", to: "cpu: 0.25"},
		"CPU with an exponent":       {from: "cpu: 250m", to: "cpu: '25e-2'"},
		"memory in bytes":            {pod: "etcd", from: "100Mi", to: "104857600"},
		"memory in another unit":     {pod: "etcd", from: "100Mi", to: "102400Ki"},
		"etcd from an older kubeadm": {pod: "etcd", from: "etcd:3.6.5-0", to: "etcd:3.5.21-0"},

		"another registry": {from: "registry.k8s.io", to: "hunter2.example", lost: "image"},
		"a newer release":  {from: ":v1.34.3", to: ":v1.34.10", lost: "image"},
		"one older pod":    {pod: scheduler, from: ":v1.34.3", to: ":v1.34.2", lost: "image"},
		"a digest":         {from: ":v1.34.3", to: ":v1.34.3@sha256:00", lost: "image"},
		"a newer etcd":     {pod: "etcd", from: ":3.6.5-0", to: ":3.6.10-0", lost: "image"},
		"a patched etcd":   {pod: "etcd", from: ":3.6.5-0", to: ":3.6.4-fips", lost: "image"},
		"another etcd":     {pod: "etcd", from: "k8s.io/etcd:3.6.5-0", to: "example/etcd:v3.6.4", lost: "image"},
		"a larger request": {from: "cpu: 250m", to: "cpu: 2", lost: "resources"},
		"decimal memory":   {pod: "etcd", from: "100Mi", to: "100M", lost: "resources"},
		"a limit":          {from: "cpu: 250m", to: "cpu: 250m\n      limits: {cpu: 250m}", lost: "resources"},
		"a proxy":          {add: "\n    env: [{name: HTTPS_PROXY, value: '//u:hunter2@p'}]", lost: "env/HTTPS_PROXY"},

		"a path":            {add: next + "--audit-policy-file=/hunter2", lost: "--audit-policy-file"},
		"no path":           {add: next + "--oidc-issuer-url=https://hunter2", lost: "--oidc-issuer-url"},
		"in args":           {pod: "etcd", add: "\n    args: [-quota-backend-bytes=8]", lost: "--quota-backend-bytes"},
		"in two words":      {pod: scheduler, add: next + "--config" + next + "-hunter2", lost: "--config"},
		"another section":   {pod: scheduler, add: next + "--oidc-client-id=hunter2", lost: "--oidc-client-id"},
		"a repeated flag":   {pod: scheduler, add: next + "--bind-address=0.0.0.0", lost: "--bind-address"},
		"a changed default": {from: "=NodeRestriction", to: "=hunter2", lost: "--enable-admission-plugins"},
		"not as extraArgs":  {from: "=hunter2", to: "=hunter22", lost: "--oidc-client-id"},
		"etcd's default":    {pod: "etcd", from: "count=10000", to: "count=100000", lost: "--snapshot-count"},
		"a further path":    {pod: scheduler, from: next + "--kubeconfig=", to: "\n#", lost: "--kubeconfig"},
		"a variable":        {add: "\n    env: [{name: GOGC, value: hunter2}]", lost: "env/GOGC"},
		"a mount":           {from: "mountPath: /etc/ssl/certs", to: "mountPath: /audit", lost: "mount/audit"},
		"a sidecar":         {from: "\n  hostNetwork", to: "\n  - name: kms\n  hostNetwork", lost: "container/kms"},
		"a wrapper":         {from: next + server, to: next + "hunter2", lost: "command"},
		"a syntax error":    {add: "\n    args: hunter2", lost: "unparsed/manifest"},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			l := newMasterLab(t)
			pod := cmp.Or(tt.pod, server)
			l.editManifest(pod, tt.from, tt.to)
			l.editManifest(pod, image, tt.add+image)

			var err error
			l.task.Outline.Note, err = kubeadm.Note(t.Context(), l.task)
			require.NoError(t, err)
			losses, err := l.listLosses()

			require.NoError(t, err)
			if tt.lost == "" {
				require.Empty(t, losses)
			} else {
				require.Len(t, losses, 1)
				require.Equal(t, pod+"/"+tt.lost, losses[0].ID)
			}
			// Values may be secrets, so only the names of settings are reported.
			require.NotContains(t, fmt.Sprint(losses)+string(l.task.Outline.Note)+l.read("cluster/argv"), "hunter2")
			left, _ := filepath.Glob(l.dir + "/n/run/lifecycle-render*")
			require.Empty(t, left)
		})
	}
}

// The ConfigMap has the new version as soon as the first master is upgraded.
func TestMasterThatAwaitsItsUpgradeLosesNothing(t *testing.T) {
	l := newMasterLab(t)
	for _, pod := range []string{server, "kube-controller-manager", scheduler} {
		l.editManifest(pod, ":v1.34.3", ":v1.33.10")
	}

	losses, err := l.listLosses()

	require.NoError(t, err)
	require.Empty(t, losses)
}

func TestProxyIsComparedWithTheEnvironmentOfKubeadm(t *testing.T) {
	const proxy = "http://user:hunter2@proxy.example"
	tests := map[string]struct {
		inManifest string
		lost       int
	}{
		"the same proxy": {inManifest: "[{name: https_proxy, value: '" + proxy + "'}]"},
		"a new proxy":    {inManifest: "[]"},
		"another proxy":  {inManifest: "[{name: https_proxy, value: '" + proxy + ":81'}]", lost: 1},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			l := newMasterLab(t)
			l.write("n/proxy", proxy)
			l.editManifest(server, "\n    image:", "\n    env: "+tt.inManifest+"\n    image:")

			losses, err := l.listLosses()

			require.NoError(t, err)
			require.Len(t, losses, tt.lost)
			require.NotContains(t, fmt.Sprint(losses)+l.read("cluster/argv"), "hunter2")
		})
	}
}

func TestPlanSaysWhenFlagsAreNotCompared(t *testing.T) {
	tests := map[string]ncn.Outline{
		"unreachable":       {Erases: true},
		"not in service":    {Erases: true, Reachable: true},
		"nothing is erased": {Reachable: true, InService: true},
	}

	for name, outline := range tests {
		t.Run(name, func(t *testing.T) {
			l := newMasterLab(t)
			l.editManifest(server, "=NodeRestriction", "=other")
			l.task.Outline = outline

			require.Equal(t, outline.Erases, strings.Contains(l.mustPlan().Summary, "not compared"))
		})
	}
}

func TestAnotherMasterRendersForABrokenKubeadm(t *testing.T) {
	l := newMasterLab(t)
	l.write("n/fail-render", "")
	losses, err := l.listLosses()
	require.NoError(t, err)
	require.Empty(t, losses)

	l.write("m2/fail-render", "")
	_, err = l.listLosses()
	require.ErrorIs(t, err, lifecycle.Precondition)
	require.ErrorContains(t, err, "kubeadm config validate")
	require.NotContains(t, err.Error(), "hunter2")
}

func TestPendingUpgradeExcusesOnlyTheImage(t *testing.T) {
	l := newMasterLab(t)
	for _, pod := range []string{server, "kube-controller-manager", scheduler} {
		l.editManifest(pod, ":v1.34.3", ":v1.33.10")
	}
	l.editManifest(server, "--allow-privileged=true", "--allow-privileged=false")

	losses, err := l.listLosses()

	require.NoError(t, err)
	require.Len(t, losses, 1)
	require.Contains(t, losses[0].ID, "allow-privileged")
}

// A node's kubeadm is upgraded before its manifests.
func TestProbesOfAnOlderKubeadmAreNoLoss(t *testing.T) {
	l := newMasterLab(t)
	l.editManifest(scheduler, "readinessProbe:", "unused:")
	l.editManifest(scheduler, "/livez", "/healthz")
	l.editManifest(scheduler, "/livez", "/healthz")
	l.editManifest("etcd", "readinessProbe:", "unused:")
	l.editManifest("etcd", "/livez", "/health?exclude=NOSPACE&serializable=true")
	l.editManifest("etcd", "/readyz", "/health?serializable=false")
	l.editManifest("etcd", "/readyz", "/health?serializable=false")

	losses, err := l.listLosses()

	require.NoError(t, err)
	require.Empty(t, losses)
}
