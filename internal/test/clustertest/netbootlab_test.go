//go:build linux

package clustertest

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

const (
	bootServer = "http://" + hostIP + ":8080"
	workerIP   = "10.77.0.11"
	workerUUID = "11111111-0000-0000-0000-000000000001"
	pkiDir     = "/etc/kubernetes/pki/"
	workerMAC  = "52:54:00:00:00:01"
)

// netbootLab is a cluster that kubeadm has set up. Its worker n1 tries the network first. Its
// master m1 is an sshd beside the control plane, in a copy of the worker's system, and has no Node.
type netbootLab struct {
	*cluster
	test     *testing.T // owns the worker, which outlives a scenario
	n1       *guest
	images   string
	hardware []string // further arguments of QEMU
	isUEFI   bool
	system   disk
	data     disk // is never mounted, so it must stay the same to the byte
	volume   disk // is mounted by fstab
}

type disk struct {
	file, serial, wwn  string
	isBootable, isNVMe bool
}

// newNetbootLab starts the network, with the settings of docs/guides/reinstall.md.
func newNetbootLab(t *testing.T, images string) *netbootLab {
	c := newCluster(t, "reinstall")
	g, _ := plugGuest(t, 1)
	c.guests = []guest{g}
	l := &netbootLab{
		cluster: c, test: t, n1: &c.guests[0], images: images,
		system: disk{file: "system.raw", serial: "SYSTEM-1", wwn: "0x5000c50000000001", isBootable: true},
		data:   disk{file: "data.raw", serial: "DATA-1", wwn: "0x5000c50000000002"},
		volume: disk{file: "volume.raw", serial: "VOLUME-1", wwn: "0x5000c50000000003"},
	}

	l.startProcess(t, "dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--port=0", "--interface=br0", "--no-ping",
		"--leasefile-ro", "--dhcp-range=10.77.0.0,static", "--dhcp-host="+workerMAC+",id:*,"+g.Addr+","+g.Name,
		"--dhcp-match=set:ipxe,175", "--dhcp-boot=tag:ipxe,"+bootServer+"/boot/ipxe",
		"--enable-tftp", "--tftp-root=/usr/lib/ipxe", "--dhcp-match=set:uefi,option:client-arch,7",
		"--dhcp-boot=tag:!ipxe,tag:uefi,snponly.efi")

	l.writeFile(t, "id", readFile(t, images+"/id"))
	l.writeFile(t, "known_hosts", g.Addr+" "+readFile(t, images+"/old-host-key.pub"))
	return l
}

func startNetbootLab(t *testing.T, images string) *netbootLab {
	l := newNetbootLab(t, images)
	l.runProgram(t, "", "cp", "--sparse=always", images+"/old-disk", l.system.file)
	l.makeDataDisk(t, l.data)
	l.makeDataDisk(t, l.volume)
	l.powerOn(l.system, l.data, l.volume)

	l.startMaster(t, "m1", hostIP, readFile(t, "testdata/kubeadm.yaml"))
	l.initCluster(t, l.startEtcd(t))

	l.waitForOldSystem(t, "/data")
	l.changeWorker(t, l.makeJoinCommand(t))
	l.waitUntilReady(t, *l.n1)

	labels := map[string]*string{"example.com/rack": new("r7"), "node-role.kubernetes.io/worker": new("")}
	_, err := l.kube.PatchNode(t.Context(), l.n1.Name, kube.NodePatch{Labels: labels})
	require.NoError(t, err)
	l.createObject(t, "/apis/apps/v1/namespaces/default/deployments", "testdata/pinned.yaml")
	return l
}

// waitForOldSystem returns when n1 has booted, and has mounted its volume.
func (l *netbootLab) waitForOldSystem(t *testing.T, mountPoint string) {
	l.connect(t)
	l.waitForConsole(t, nil, "n1 login:")
	l.runOn(t, *l.n1, "true")
	l.changeWorker(t, "echo /dev/disk/by-id/wwn-"+l.volume.wwn+"-part1 "+mountPoint+" ext4 >>/etc/fstab && "+
		"mount --mkdir "+mountPoint)
}

func (l *netbootLab) makeJoinCommand(t *testing.T) string {
	return strings.TrimSpace(l.runProgram(t, "", "chroot", "m1", "kubeadm", "token", "create", "--print-join-command"))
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

// startMaster unpacks a system into the directory name, starts its sshd, and creates kubeadm's
// certificates there.
func (l *netbootLab) startMaster(t *testing.T, name, addr, kubeadmConfig string) {
	private, public := newSSHKey(t)
	l.writeFile(t, "known_hosts", readFile(t, l.filePath("known_hosts"))+addr+" "+public+"\n")
	l.writeFile(t, name+"/etc/ssh/ssh_host_ed25519_key", private)
	l.runProgram(t, "", "tar", "-C", name, "-xf", l.images+"/base.tar.zst")
	l.writeFile(t, name+"/root/.ssh/authorized_keys", readFile(t, l.images+"/id.pub"))
	l.writeFile(t, name+"/etc/machine-id", fmt.Sprintf("%032x\n", name))
	l.writeFile(t, name+"/run/sshd/.keep", "")
	l.writeFile(t, name+"/kubeadm.yaml", kubeadmConfig)

	l.startProcess(t, "unshare", "--uts", "--root="+name, "--mount-proc", "sh", "-c",
		"hostname "+name+" && exec /usr/sbin/sshd -De -o ListenAddress="+addr)
	l.runPhase(t, name, "certs all")
	l.runPhase(t, name, "kubeconfig admin")
	l.runPhase(t, name, "kubeconfig super-admin")
}

func (l *netbootLab) runPhase(t *testing.T, master, phase string) string {
	args := strings.Fields(master + " kubeadm init phase " + phase + " --config /kubeadm.yaml")
	return l.runProgram(t, "", "chroot", args...)
}

// initCluster starts the control plane of m1, with further flags for the API server.
func (l *netbootLab) initCluster(t *testing.T, apiFlags []string) {
	const pki = "m1" + pkiDir
	l.startControlPlane(t, append(apiFlags,
		"--tls-cert-file="+pki+"apiserver.crt", "--tls-private-key-file="+pki+"apiserver.key",
		"--client-ca-file="+pki+"ca.crt", "--enable-bootstrap-token-auth", "--authorization-mode=Node",
		"--enable-admission-plugins=NodeRestriction",
	), []string{
		"--controllers=*,bootstrapsigner,tokencleaner", "--root-ca-file=" + pki + "ca.crt",
		"--cluster-signing-cert-file=" + pki + "ca.crt", "--cluster-signing-key-file=" + pki + "ca.key",
	})

	l.applyManifests(t)
	l.runPhase(t, "m1", "upload-config all")
	l.runPhase(t, "m1", "bootstrap-token")
}

// powerOn starts the worker with a new console. Linux usually names the disks in the given order,
// but probes them in parallel, so a test must look up the names on the worker.
func (l *netbootLab) powerOn(disks ...disk) {
	nic := "bootindex=1"
	if l.isUEFI { // with any bootindex, OVMF would rewrite BootOrder at each boot
		nic = "romfile="
	}
	args := []string{
		"-name", l.n1.Name, "-machine", "q35,hpet=off", "-cpu", "qemu64,-svm", "-m", "1536", "-nodefaults",
		"-display", "none", "-serial", "stdio", "-uuid", workerUUID,
		"-netdev", "tap,id=net,script=no,downscript=no,ifname=" + l.n1.Name,
		"-device", "virtio-net-pci,netdev=net," + nic + ",mac=" + workerMAC,
		"-device", "virtio-rng-pci", "-device", "virtio-scsi-pci",
	}

	for port, d := range disks {
		device := fmt.Sprintf("scsi-hd,drive=disk%d,scsi-id=%[1]d,serial=%s,wwn=%s", port, d.serial, d.wwn)
		if d.isNVMe {
			device = fmt.Sprintf("nvme,drive=disk%d,serial=%s", port, d.serial)
		}
		if d.isBootable && !l.isUEFI {
			device += fmt.Sprint(",bootindex=", 2+port)
		}
		drive := fmt.Sprintf("if=none,id=disk%d,format=raw,cache=unsafe,file=%s", port, d.file)
		args = append(args, "-drive", drive, "-device", device)
	}

	l.n1.machine = l.startProcess(l.test, "qemu-system-x86_64", append(args, l.hardware...)...)
}

// waitForConsole waits for text on the worker's console. It fails if the ncnctl process owner,
// which may be nil, exits first.
func (l *netbootLab) waitForConsole(t *testing.T, owner *process, text string) {
	t.Helper()
	l.waitFor(t, text, func() bool {
		require.False(t, l.n1.machine.hasEnded(), "QEMU has ended")
		if owner != nil {
			require.False(t, owner.hasEnded(), "ncnctl has ended")
		}
		return strings.Contains(readFile(t, l.n1.machine.log), text)
	})
}

func (p *process) signal(t *testing.T, s os.Signal) { require.NoError(t, p.cmd.Process.Signal(s)) }

// changeWorker runs a script on the worker, without retrying.
func (l *netbootLab) changeWorker(t *testing.T, script string) {
	l.runOnce(t, *l.n1, script, "")
}
