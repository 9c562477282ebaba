package kubeadm_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/kubeadm"
)

const advertiseKey = "kubeadm.kubernetes.io/kube-apiserver.advertise-address.endpoint"

// putMasterFiles gives the node the files of a master that has joined.
func (l *lab) putMasterFiles() {
	l.write("n/etc/kubernetes/kubelet.conf", "old")
	l.write("n/var/lib/kubelet/kubeadm-flags.env", `KUBELET_KUBEADM_ARGS="--node-ip 10.1.0.3,fd00::3 `+
		`--container-runtime-endpoint=unix:///gone.sock --manifest-url-header=pw:hunter2 --hostname-override=x"`)
	l.write("n/etc/kubernetes/manifests/kube-apiserver.yaml", "    "+advertiseKey+": '[fd00::3]:8443'\n")
}

func TestMasterJoinsAsTheSameNode(t *testing.T) {
	l := newLab(t, lifecycle.Master)
	l.cfg.IgnorePreflightErrors = []string{"Swap"}
	l.task.Outline.Labels = map[string]string{"rack": "1"}
	l.putMasterFiles()
	note, err := kubeadm.Note(t.Context(), l.task)
	require.NoError(t, err)
	require.NotContains(t, string(note), "hunter2")

	l.reinstall("second") // a continued job has only the note
	l.task.Outline.Note = note
	step := l.mustPlan()
	require.Contains(t, step.Summary, "--manifest-url-header")
	require.NotContains(t, l.read("cluster/argv"), "token create")
	require.NoError(t, execute(t.Context(), step))
	l.requireJoined(step)

	config := l.read("cluster/join.json")
	_, token, _ := strings.Cut(config, `"token":"`)
	require.JSONEq(t, fmt.Sprintf(`{"apiVersion": "kubeadm.k8s.io/v1beta4", "kind": "JoinConfiguration",
		"controlPlane": {"certificateKey": "c0ffee%058d",
			"localAPIEndpoint": {"advertiseAddress": "fd00::3", "bindPort": 8443}},
		"timeouts": {"etcdAPICall": "10m", "tlsBootstrap": "10m", "controlPlaneComponentHealthCheck": "10m"},
		"discovery": {"bootstrapToken": {"apiServerEndpoint": "api.lab:6443", "caCertHashes": ["sha256:%064d"],
			"token": "%.6s.s3cr3ts3cr3ts3cr"}},
		"nodeRegistration": {"name": "n", "ignorePreflightErrors": ["Swap"], "taints": [], "kubeletExtraArgs": [
			{"name": "register-with-taints", "value": "lifecycle.ncnkit.io/unverified:NoSchedule"},
			{"name": "node-ip", "value": "10.1.0.3,fd00::3"}]}}`, 0, 1, token), config)
	info, err := os.Stat(l.dir + "/cluster/join.json")
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o600), info.Mode())
}

func TestWorkerGetsNoCertificateKey(t *testing.T) {
	l := newLab(t, lifecycle.Worker)
	l.setEndpoint("") // only a master needs one
	step := l.mustPlan()

	require.NoError(t, execute(t.Context(), step))

	l.requireJoined(step)
	require.NotContains(t, l.read("cluster/join.json"), "controlPlane")
	require.NotContains(t, l.read("cluster/argv"), "upload-certs")
}

func TestDeadMasterGetsItsAddressesFromTheCluster(t *testing.T) {
	l := newLab(t, lifecycle.Master)
	l.remove("n")
	l.task.Outline.Reachable = false
	l.write("cluster/node", "old-boot")
	l.pods = []kube.Pod{{Meta: kube.Meta{
		Name: "kube-apiserver-n", Annotations: map[string]string{advertiseKey: "10.2.0.3:6443"},
	}}}
	step := l.mustPlan()
	l.reinstall("second")

	require.NoError(t, execute(t.Context(), step))

	require.Contains(t, l.read("cluster/join.json"), `"advertiseAddress":"10.2.0.3"`)
	require.Contains(t, l.read("cluster/join.json"), `{"name":"node-ip","value":"10.1.0.3"}`)
}

func TestPlanRefusesANodeThatCouldNotJoin(t *testing.T) {
	endpoint := func(text string) func(*lab) { return func(l *lab) { l.setEndpoint(text) } }
	tests := map[string]struct {
		change func(*lab)
		want   lifecycle.Kind
	}{
		"all is well":                 {func(*lab) {}, ""},
		"the endpoint has others too": {endpoint("all.lab"), ""},
		"up to date":                  {func(l *lab) { l.task.Outline.UpToDate = true }, ncn.NotNeeded},
		"no master responds":          {func(l *lab) { l.remove("m2") }, lifecycle.Unavailable},
		"no admin.conf": {
			func(l *lab) { l.remove("m2/etc/kubernetes/admin.conf") }, lifecycle.Precondition,
		},
		"an external CA":          {func(l *lab) { l.remove("m2/etc/kubernetes/pki") }, lifecycle.Precondition},
		"an old kubeadm":          {func(l *lab) { l.write("m2/version", "v1.30.9") }, lifecycle.Precondition},
		"no endpoint":             {endpoint(`""`), lifecycle.Precondition},
		"the node's name":         {endpoint("N:6443"), lifecycle.Precondition},
		"the node's address":      {endpoint("10.1.0.3:6443"), lifecycle.Precondition},
		"the node's IPv6 address": {endpoint("'[fd00::3]:6443'"), lifecycle.Precondition},
		"an alias of the node":    {endpoint("alias.lab"), lifecycle.Precondition},
		"no note":                 {func(l *lab) { l.site.Platform.Note = nil }, lifecycle.Invalid},
		"cluster-info names the node": {
			func(l *lab) { l.write("cluster/cluster-info", "server: https://10.0.0.3:6443") }, lifecycle.Precondition,
		},
		"the only master": {
			func(l *lab) { l.site.Inventory = lifecycle.StaticInventory{l.task.Node} }, lifecycle.Precondition,
		},
		"all beside another check": {
			func(l *lab) { l.cfg.IgnorePreflightErrors = []string{"all", "Swap"} }, lifecycle.Invalid,
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			l := newLab(t, lifecycle.Master)
			l.putMasterFiles()
			tt.change(l)
			l.intercept = func(cmd lifecycle.Command, send func() error) error {
				require.True(t, cmd.ReadOnly, cmd.Name)
				return send()
			}

			_, err := l.plan()

			require.Equal(t, tt.want, lifecycle.KindOf(err), err)
		})
	}
}

func TestFailedJoinShowsNoSecretsAndIsRepeated(t *testing.T) {
	for _, phase := range []string{"preflight", "kubelet-start", "wait-control-plane"} {
		t.Run(phase, func(t *testing.T) {
			l := newLab(t, lifecycle.Master)
			step := l.mustPlan()
			l.write("cluster/fail-"+phase, "")

			err := execute(t.Context(), step)
			require.ErrorContains(t, err, "phase "+phase)
			l.requireNoSecrets(err.Error())
			require.NotContains(t, l.read("cluster/tokens"), "s3cr3t")

			l.write("n/var/lib/etcd/member/wal", "a member that may vote")
			l.remove("cluster/fail-" + phase)
			require.NoError(t, execute(t.Context(), step))
			l.requireJoined(step)
			require.NotEmpty(t, l.read("n/var/lib/etcd/member/wal"))
		})
	}
}

func TestErrorOfTheMasterShowsNoSecrets(t *testing.T) {
	l := newLab(t, lifecycle.Worker)
	l.intercept = func(cmd lifecycle.Command, send func() error) error {
		if cmd.Name != "kubeadm.probe" {
			return send()
		}
		return &lifecycle.ExitError{Status: 1, Stderr: fmt.Sprintf("abcdef.s3cr3ts3cr3ts3cr c0ffee%058d", 0)}
	}

	_, err := l.plan()

	require.Error(t, err)
	l.requireNoSecrets(err.Error())
}

// The owner dies after the first command, then after the second, and so on, until a join completes.
func TestOwnerMayDieAfterEachCommand(t *testing.T) {
	for last, hasDied := 1, true; hasDied; last += level.Sample(4, 1) {
		l := newLab(t, lifecycle.Master)
		step := l.mustPlan()
		ctx, die := context.WithCancel(t.Context())
		count := 0
		l.intercept = func(_ lifecycle.Command, send func() error) error {
			err := send()
			count++
			if count == last {
				die()
			}
			return errors.Join(err, ctx.Err())
		}

		err := execute(ctx, step)
		hasDied = count >= last
		if hasDied {
			require.Error(t, err, last)
		} else {
			require.NoError(t, err)
		}
		die()

		l.intercept = nil
		require.NoError(t, execute(t.Context(), step), last)
		l.requireJoined(step)
		require.Equal(t, 1, l.countJoins(), last)
	}
}

func TestJoinThatOutlivesItsConnectionIsAwaited(t *testing.T) {
	l := newLab(t, lifecycle.Worker)
	step := l.mustPlan()
	l.write("cluster/hang", "")
	var join sync.WaitGroup
	defer join.Wait()
	defer l.remove("cluster/hang")
	polls := 0
	l.intercept = func(cmd lifecycle.Command, send func() error) error {
		if cmd.Name == "kubeadm.join" {
			join.Go(func() { _ = send() })
			require.Eventually(t, func() bool { return l.countJoins() > 0 }, time.Minute, time.Millisecond)
			return lifecycle.Unknown.Errorf("the connection has ended")
		}
		polls += l.countJoins()
		if polls == 3 { // the join ends during the third poll after its start
			require.Equal(t, 1, strings.Count(l.read("cluster/tokens"), ".s3cr3t"))
			l.remove("cluster/hang")
		}
		return send()
	}

	require.NoError(t, execute(t.Context(), step))

	l.requireJoined(step)
	require.Equal(t, 1, l.countJoins())
}

func TestJoinWaitsForAMaster(t *testing.T) {
	l := newLab(t, lifecycle.Worker)
	step := l.mustPlan()
	failures := 3
	l.intercept = func(cmd lifecycle.Command, send func() error) error {
		if cmd.Name == "kubeadm.probe" && failures > 0 {
			failures--
			return &lifecycle.ExitError{Status: 1, Stderr: "connection refused"}
		}
		return send()
	}

	require.NoError(t, execute(t.Context(), step))

	l.requireJoined(step)
}

func TestRestoredFilesOfKubeadmAreMovedAside(t *testing.T) {
	l := newLab(t, lifecycle.Master)
	step := l.mustPlan()
	require.NoError(t, execute(t.Context(), step))
	l.remove("cluster/node")
	l.write("n/etc/machine-id", "second") // all files are back, with the record of the first join
	l.write("n/etc/kubernetes/manifests/etcd.yaml", "old")
	l.write("n/etc/kubernetes/manifests/kube-vip.yaml", "own")

	require.NoError(t, execute(t.Context(), step))
	l.requireJoined(step)
	require.NotContains(t, l.read("cluster/argv"), "--skip-phases")
	require.Equal(t, "old", l.read("n/var/lib/lifecycle/kubeadm/replaced/etcd.yaml"))
	require.Equal(t, "own", l.read("n/etc/kubernetes/manifests/kube-vip.yaml"))
}

func TestSystemThatMayServeIsLeftAlone(t *testing.T) {
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		t.Skip("the scripts are NOT checked; they need Linux:", err)
	}

	tests := map[string]struct {
		boot string
		want error // Canceled means that the step was still waiting after ten commands
	}{
		"it has registered":           {boot: string(boot)},
		"its Node shows another boot": {boot: "old-boot", want: lifecycle.Canceled},
		"it has etcd, and no Node":    {want: lifecycle.Internal}, // the join script refuses
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			l := newLab(t, lifecycle.Master)
			l.putMasterFiles()
			l.write("cluster/node", tt.boot)
			l.write("n/etc/kubernetes/manifests/etcd.yaml", "    - --data-dir="+l.dir+"/n/data\n")
			l.write("n/data/member/wal", "data")
			step := l.mustPlan()
			polls := 0
			l.intercept = func(_ lifecycle.Command, send func() error) error {
				polls++
				if polls > 10 {
					return lifecycle.Canceled
				}
				return send()
			}

			err := execute(t.Context(), step)

			require.ErrorIs(t, err, tt.want)
			require.Zero(t, l.countJoins())
			require.Equal(t, "old", l.read("n/etc/kubernetes/kubelet.conf"))
			require.NotEmpty(t, l.read("n/etc/kubernetes/manifests/etcd.yaml"))
		})
	}
}

func TestCutOffInputStartsNoJoin(t *testing.T) {
	l := newLab(t, lifecycle.Master)

	_, err := l.task.Host.Exec(t.Context(), lifecycle.Command{
		Name: "kubeadm.join", Script: kubeadm.Scripts()["kubeadm.join"], Args: []string{"no"},
		Stdin: strings.NewReader(`{"kind":`),
	})

	require.Error(t, err)
	require.Zero(t, l.countJoins())
}
