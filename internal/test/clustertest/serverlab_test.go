//go:build linux

package clustertest

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/clock"
)

// serverLab is a lab whose n1 has its root on a RAID1 of two NVMe disks.
type serverLab struct {
	*netbootLab
	mirror []disk
}

func newServerLab(t *testing.T) *serverLab {
	return &serverLab{newNetbootLab(t, *extraImages), []disk{
		{file: "a.raw", serial: "NVME-A", isBootable: true, isNVMe: true},
		{file: "b.raw", serial: "NVME-B", isBootable: true, isNVMe: true},
	}}
}

// powerOnServer creates the disks with a "gpt" or "dos" partition table, and starts n1.
func (l *serverLab) powerOnServer(t *testing.T, label string) {
	table := "2048,64M,U\n133120,,R\n"
	if label == "dos" {
		table = "2 : start=133120, type=fd, bootable\n"
	}
	for _, d := range l.mirror {
		l.runProgram(t, "", "cp", "--sparse=always", l.images+"/old-disk", d.file)
		l.runProgram(t, table, "sfdisk", "--label", label, "--wipe=never", "--wipe-partitions=never", d.file)
	}

	l.makeDataDisk(t, l.volume)
	l.powerOn(l.mirror[0], l.mirror[1], l.volume)
}

func (l *serverLab) powerOnWithUEFI(t *testing.T) {
	l.runProgram(t, "", "cp", "/usr/share/OVMF/OVMF_VARS_4M.fd", "vars.fd")
	l.isUEFI = true
	l.hardware = []string{
		"-drive", "if=pflash,format=raw,readonly=on,file=/usr/share/OVMF/OVMF_CODE_4M.fd",
		"-drive", "if=pflash,format=raw,file=vars.fd",
	}
	l.powerOnServer(t, "gpt")
}

var hostMasters = []struct{ name, addr string }{{"m1", hostIP}, {"m2", "10.77.0.2"}}

// startTwoMasters starts m1 and m2, each with a real member of etcd. Their Nodes and static pods
// are only objects. The result lists the members, as etcdctl does.
func (l *serverLab) startTwoMasters(t *testing.T) (listMembers func() string) {
	runIP(t, "address add 10.77.0.2/24 dev br0\nroute add default dev br0") // kubeadm needs that route

	const kind = "kind: ClusterConfiguration\n"
	settings := readFile(t, "testdata/master-cluster.yaml")
	for _, m := range hostMasters {
		l.runProgram(t, "", "install", "-D", l.images+"/kubectl", m.name+"/usr/bin/kubectl")
		if m.name != "m1" {
			l.runProgram(t, "", "bash", "-c",
				"cd m1 && cp --parents ."+pkiDir+"{ca,sa,front-proxy-ca,etcd/ca}.* ../"+m.name)
		}
		edit := strings.NewReplacer("m1", m.name, hostIP, m.addr, kind, kind+settings)
		l.startMaster(t, m.name, m.addr, edit.Replace(readFile(t, "testdata/kubeadm.yaml")))
		l.startEtcdMember(t, m.name, m.addr)
	}

	const (
		endpoint = "https://" + hostIP + ":2379"
		pki      = "m1" + pkiDir
		ca       = pki + "etcd/ca.crt"
		cert     = pki + "apiserver-etcd-client.crt"
		key      = pki + "apiserver-etcd-client.key"
	)
	l.initCluster(t, []string{
		"--etcd-servers=" + endpoint, "--etcd-cafile=" + ca, "--etcd-certfile=" + cert, "--etcd-keyfile=" + key,
		"--requestheader-client-ca-file=" + pki + "front-proxy-ca.crt",
	})
	l.writeFile(t, "credentials", fmt.Sprintf(
		`{"etcd-client": {"username": %q, "password": %q}, "etcd-ca": {"username": "ca", "password": %q}}`,
		readFile(t, l.filePath(cert)), readFile(t, l.filePath(key)), readFile(t, l.filePath(ca))))

	for _, name := range []string{"kube-controller-manager", "kube-scheduler"} { // those of n1 stand by
		require.NoError(t, renewLease(t.Context(), "kube-system", name, 24*time.Hour))
	}
	for _, m := range hostMasters {
		simulateKubelet(t, m.name, m.addr)
	}

	return func() string {
		return l.runProgram(t, "", l.images+"/bin/etcdctl", "member", "list", "--endpoints="+endpoint,
			"--cacert="+ca, "--cert="+cert, "--key="+key, "--dial-timeout=1m", "--command-timeout=1m")
	}
}

func (l *serverLab) startEtcdMember(t *testing.T, name, addr string) {
	pki := name + pkiDir + "etcd/"
	client := "https://" + addr + ":2379"
	peer := "https://" + addr + ":2380"
	args := []string{
		"--unsafe-no-fsync", "--name=" + name, "--heartbeat-interval=500", "--election-timeout=5000",
		"--initial-cluster=m1=https://10.77.0.1:2380,m2=https://10.77.0.2:2380",
		"--listen-client-urls=" + client, "--advertise-client-urls=" + client,
		"--listen-peer-urls=" + peer, "--initial-advertise-peer-urls=" + peer,
	}
	for _, prefix := range []string{"--", "--peer-"} {
		args = append(args, prefix+"client-cert-auth", prefix+"trusted-ca-file="+pki+"ca.crt",
			prefix+"cert-file="+pki+"peer.crt", prefix+"key-file="+pki+"peer.key")
	}
	l.startProcess(t, l.images+"/control-plane/bin/etcd", args...)
}

const (
	masterNode = `{apiVersion: v1, kind: Node,
  metadata: {name: %s, labels: {node-role.kubernetes.io/control-plane: ""}},
  spec: {taints: [{key: node-role.kubernetes.io/control-plane, effect: NoSchedule}]},
  status: {conditions: [{type: Ready, status: "True"}], nodeInfo: {bootID: %q, kubeletVersion: v1.34.3}}}`
	mirrorPod = `{apiVersion: v1, kind: Pod,
  metadata: {name: %[1]s-%[2]s, labels: {component: %[1]s, tier: control-plane}, annotations: {
    kubernetes.io/config.mirror: x, kubeadm.kubernetes.io/etcd.advertise-client-urls: "https://%[3]s:2379"}},
  spec: {nodeName: %[2]s, containers: [{name: c, image: none}], tolerations: [{operator: Exists}]},
  status: {phase: Running, conditions: [{type: Ready, status: "True"}]}}`
)

// simulateKubelet keeps a master's Node and static pods ready until the test ends.
func simulateKubelet(t *testing.T, name, addr string) {
	ctx := t.Context()
	boot := strings.TrimSpace(readFile(t, "/proc/sys/kernel/random/boot_id"))
	objects := map[string]string{"/api/v1/nodes/" + name: fmt.Sprintf(masterNode, name, boot)}
	for _, part := range []string{"etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"} {
		objects["/api/v1/namespaces/kube-system/pods/"+part+"-"+name] = fmt.Sprintf(mirrorPod, part, name, addr)
	}
	for path, object := range objects {
		require.NoError(t, applyObject(ctx, path, object))
	}

	report := func() error {
		err := renewLease(ctx, "kube-node-lease", name, 40*time.Second)
		for path, object := range objects {
			err = errors.Join(err, applyObject(ctx, path+"/status", object))
		}
		return err
	}
	require.NoError(t, report())
	go func() {
		for clock.Sleep(ctx, 10*time.Second) == nil {
			_ = report() // the next report repairs a failure
		}
	}()
}

func renewLease(ctx context.Context, namespace, name string, duration time.Duration) error {
	const lease = `{apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {name: %[1]s},
  spec: {holderIdentity: %[1]s, leaseDurationSeconds: %.0f, renewTime: %q}}`
	return applyObject(ctx, "/apis/coordination.k8s.io/v1/namespaces/"+namespace+"/leases/"+name,
		fmt.Sprintf(lease, name, duration.Seconds(), time.Now().UTC().Format("2006-01-02T15:04:05.000000Z")))
}

func applyObject(ctx context.Context, path, yaml string) error {
	return callAPI(ctx, http.MethodPatch, path+"?fieldManager=test&force=true", yaml)
}
