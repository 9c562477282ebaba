//go:build linux

package clustertest

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

const (
	bootServer = "http://" + hostIP + ":8080"
	workerIP   = "10.77.0.11"
	workerUUID = "11111111-0000-0000-0000-000000000001"
	workerMAC  = "52:54:00:00:00:01"
)

// netbootLab is a cluster that kubeadm has set up. Its worker n1 tries the network first. Its
// master m1 is an sshd beside the control plane, in a copy of the worker's system, and has no Node.
type netbootLab struct {
	*cluster
	test   *testing.T // owns the worker, which outlives a scene
	n1     *guest
	system disk
	data   disk // is never mounted, so it must stay the same to the byte
	volume disk // is mounted by fstab
}

type disk struct {
	file, serial, wwn string
	isBootable        bool
}

func startNetbootLab(t *testing.T) *netbootLab {
	c := newCluster(t, "reinstall")
	g, _ := plugGuest(t, 1)
	c.guests = []guest{g}
	l := &netbootLab{
		cluster: c, test: t, n1: &c.guests[0],
		system: disk{file: "system.raw", serial: "SYSTEM-1", wwn: "0x5000c50000000001", isBootable: true},
		data:   disk{file: "data.raw", serial: "DATA-1", wwn: "0x5000c50000000002"},
		volume: disk{file: "volume.raw", serial: "VOLUME-1", wwn: "0x5000c50000000003"},
	}
	l.startProcess(t, "dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--port=0", "--interface=br0", "--no-ping",
		"--leasefile-ro", "--dhcp-range=10.77.0.0,static", "--dhcp-host="+workerMAC+",id:*,"+g.Addr+","+g.Name,
		"--dhcp-match=set:ipxe,175", "--dhcp-boot=tag:ipxe,"+bootServer+"/boot/ipxe")
	l.runProgram(t, "", "cp", "--sparse=always", *images+"/old-disk", l.system.file)
	l.makeDataDisk(t, l.data)
	l.makeDataDisk(t, l.volume)
	l.powerOn(l.system, l.data, l.volume)

	l.writeFile(t, "id", readFile(t, *images+"/id"))
	l.writeFile(t, "known_hosts", g.Addr+" "+readFile(t, *images+"/old-host-key.pub")+l.startMaster(t))
	l.connect(t)
	join := l.runProgram(t, "", "chroot", "m1", "kubeadm", "token", "create", "--print-join-command")
	l.waitForConsole(t, nil, "n1 login:")
	l.runOn(t, *l.n1, "true")
	l.changeWorker(t, "echo /dev/disk/by-id/wwn-"+l.volume.wwn+"-part1 /srv ext4 >>/etc/fstab && mount /srv && "+join)
	l.waitUntilReady(t, *l.n1)
	labels := map[string]*string{"example.com/rack": new("r7"), "node-role.kubernetes.io/worker": new("")}
	_, err := l.kube.PatchNode(t.Context(), g.Name, kube.NodePatch{Labels: labels})
	require.NoError(t, err)
	l.createObject(t, "/apis/apps/v1/namespaces/default/deployments", "testdata/pinned.yaml")
	return l
}

// connect makes the test's own logins use the keys that known_hosts has now.
func (l *netbootLab) connect(t *testing.T) {
	runner := sshrun.New(sshrun.Config{
		KeyFile: l.filePath("id"), KnownHosts: l.filePath("known_hosts"), Timeout: time.Minute,
	})
	l.test.Cleanup(func() { runner.Close() })
	l.ssh = runner
}

// makeDataDisk makes a disk that an installer would take: it is large enough, and has a file
// system.
func (l *netbootLab) makeDataDisk(t *testing.T, d disk) {
	l.writeFile(t, "data/precious", d.serial)
	l.runProgram(t, "", "truncate", "--size=2G", d.file)
	l.runProgram(t, "2048,,L\n", "sfdisk", d.file)
	l.runProgram(t, "", "mke2fs", "-Ft", "ext4", "-E", "offset=1048576,nodiscard", "-d", "data", d.file, "2047M")
}

// startMaster starts control plane and sshd, and returns the master's line for known_hosts.
func (l *netbootLab) startMaster(t *testing.T) string {
	private, public := newSSHKey(t)
	l.writeFile(t, "m1/etc/ssh/ssh_host_ed25519_key", private)
	l.runProgram(t, "", "tar", "-C", "m1", "-xf", *images+"/base.tar.zst")
	l.writeFile(t, "m1/root/.ssh/authorized_keys", readFile(t, *images+"/id.pub"))
	l.writeFile(t, "m1/etc/machine-id", strings.Repeat("a1", 16)+"\n")
	l.writeFile(t, "m1/run/sshd/.keep", "")
	l.writeFile(t, "m1/kubeadm.yaml", readFile(t, "testdata/kubeadm.yaml"))
	l.startProcess(t, "unshare", "--uts", "--root=m1", "--mount-proc", "sh", "-c",
		"hostname m1 && exec /usr/sbin/sshd -De -o ListenAddress="+hostIP)

	runPhase := func(phase string) {
		args := strings.Fields("m1 kubeadm init phase " + phase + " --config /kubeadm.yaml")
		l.runProgram(t, "", "chroot", args...)
	}
	runPhase("certs all")
	runPhase("kubeconfig admin")
	runPhase("kubeconfig super-admin")
	const pki = "m1/etc/kubernetes/pki/"
	l.startControlPlane(t, []string{
		"--tls-cert-file=" + pki + "apiserver.crt", "--tls-private-key-file=" + pki + "apiserver.key",
		"--client-ca-file=" + pki + "ca.crt", "--enable-bootstrap-token-auth", "--authorization-mode=Node",
		"--enable-admission-plugins=NodeRestriction",
	}, []string{
		"--controllers=*,bootstrapsigner,tokencleaner", "--root-ca-file=" + pki + "ca.crt",
		"--cluster-signing-cert-file=" + pki + "ca.crt", "--cluster-signing-key-file=" + pki + "ca.key",
	})
	runPhase("upload-config all")
	runPhase("bootstrap-token")
	return hostIP + " " + public + "\n"
}

// powerOn starts the worker with a new console. Linux usually names the disks in the given order,
// but probes them side by side, so ask the worker for a name.
func (l *netbootLab) powerOn(disks ...disk) {
	args := []string{
		"-name", l.n1.Name, "-machine", "q35,hpet=off", "-cpu", "qemu64,-svm", "-m", "1536", "-nodefaults",
		"-display", "none", "-serial", "stdio", "-uuid", workerUUID,
		"-netdev", "tap,id=net,script=no,downscript=no,ifname=" + l.n1.Name,
		"-device", "virtio-net-pci,netdev=net,bootindex=1,mac=" + workerMAC,
		"-device", "virtio-rng-pci", "-device", "virtio-scsi-pci",
	}
	for port, d := range disks {
		device := fmt.Sprintf("scsi-hd,drive=disk%d,scsi-id=%[1]d,serial=%s,wwn=%s", port, d.serial, d.wwn)
		if d.isBootable {
			device += ",bootindex=2"
		}
		drive := fmt.Sprintf("if=none,id=disk%d,format=raw,cache=unsafe,file=%s", port, d.file)
		args = append(args, "-drive", drive, "-device", device)
	}
	l.n1.qemu = l.startProcess(l.test, "qemu-system-x86_64", args...)
}

// waitForConsole fails if the driver ends first. The driver may be nil.
func (l *netbootLab) waitForConsole(t *testing.T, driver *process, text string) {
	t.Helper()
	l.waitFor(t, text, func() bool {
		require.False(t, l.n1.qemu.hasEnded(), "QEMU has ended")
		require.False(t, driver != nil && driver.hasEnded(), "ncnctl has ended")
		return strings.Contains(readFile(t, l.n1.qemu.log), text)
	})
}

func (p *process) signal(t *testing.T, s os.Signal) { require.NoError(t, p.cmd.Process.Signal(s)) }

// waitForFailure returns the output of an ncnctl that must fail.
func (l *netbootLab) waitForFailure(t *testing.T, p *process) string {
	out := l.waitForEnd(t, p)
	require.Positive(t, p.cmd.ProcessState.ExitCode(), "exit code")
	return out
}

// changeWorker runs a script once.
func (l *netbootLab) changeWorker(t *testing.T, script string) {
	out, err := l.ssh.Run(l.ctx, l.n1.Node, lifecycle.Command{Name: "test", Script: script})
	require.NoError(t, err, "%s%s", out.Stdout, out.Stderr)
}

// runProgram runs a program in the test's folder, and returns its output.
func (l *netbootLab) runProgram(t *testing.T, input, program string, args ...string) string {
	var stderr strings.Builder
	cmd := exec.CommandContext(l.ctx, program, args...)
	cmd.Dir, cmd.Stdin, cmd.Stderr = l.dir, strings.NewReader(input), &stderr
	out, err := cmd.Output()
	require.NoError(t, err, "%s: %s%s", cmd, out, &stderr)
	return string(out)
}
