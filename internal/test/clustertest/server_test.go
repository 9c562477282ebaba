//go:build linux

package clustertest

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"

	"github.com/ncnkit/lifecycle/kube"
)

// A local volume on the root stops the rebuild, until its path is in the backup.
func TestServerWorker(t *testing.T) {
	l := newServerLab(t)
	l.powerOnWithUEFI(t)
	l.startMaster(t, "m1", hostIP, readFile(t, "testdata/kubeadm.yaml"))
	l.initCluster(t, l.startEtcd(t))

	l.waitForOldSystem(t, "/srv")
	l.changeWorker(t, `set -e; mkdir -p /boot/efi; mount /dev/nvme0n1p1 /boot/efi
		efibootmgr --create --disk /dev/nvme0n1 --label old --loader /EFI/BOOT/BOOTX64.EFI
		number() { efibootmgr | grep -m 1 "$1" | cut -c 5-8; }
		efibootmgr --bootorder "$(number PXEv4),$(number ' old'),$(number Shell)"
		`+l.makeJoinCommand(t))
	l.waitUntilReady(t, *l.n1)

	l.createObject(t, "/api/v1/persistentvolumes", "testdata/local-volume.yaml")
	l.createObject(t, "/apis/apps/v1/namespaces/default/statefulsets", "testdata/database.yaml")
	site := readFile(t, "testdata/reinstall-site.yaml")
	l.setUpSite(t, site)
	oldPod := l.waitForPod(t)
	old := l.markOldSystem(t)

	refusal := l.requireRefused(t)
	require.Contains(t, refusal, "volume:pvc-1")
	require.Contains(t, refusal, "default/rows-db-0")
	require.Equal(t, oldPod, l.waitForPod(t))

	l.writeFile(t, "site.yaml", strings.Replace(site, "/etc/site", "/opt/volumes", 1))
	l.runNcnctl(t, rebuild)

	l.requireNewMirroredSystem(t, old)
	pod := l.waitForPod(t)
	rows := l.runOn(t, *l.n1, "cd /opt/volumes/pvc-1; until grep -q "+pod+" log; do sleep 1; done; cat log")
	require.Equal(t, "start "+oldPod+"\nstop\nstart "+pod, rows)

	order := l.runOn(t, *l.n1, `all=$(efibootmgr)
		for n in $(echo "$all" | sed -n 's/,/ /g; s/^BootOrder://p'); do echo "$all" | grep "^Boot$n"; done`)
	require.Regexp(t, `^.*PXEv4.*\n.*debian.*\n.*debian.*\n.*Shell`, order)

	l.runNcnctl(t, "rebuild n1 --dry-run") // the template's own layout has no losses
	l.requireBootsFromEachDisk(t)
}

// The site file names neither the static pod nor the audit policy.
func TestServerMaster(t *testing.T) {
	l := newServerLab(t)
	l.runProgram(t, "", "cp", "-r", l.images+"/control-plane", "data")
	l.hardware = []string{"-m", "3072", "-smp", "2"} // as kubeadm requires
	l.powerOnServer(t, "dos")
	members := l.startTwoMasters(t)

	l.waitForOldSystem(t, "/srv")
	words := strings.Fields(l.runPhase(t, "m1", "upload-certs --upload-certs"))
	token := l.runProgram(t, "", "chroot", "m1", "kubeadm", "token", "create")
	l.changeWorker(t, "key="+words[len(words)-1]+" token="+token+readFile(t, "testdata/master-join.sh"))
	const staticPods = 5 // four of kubeadm, and one of the site
	listPods := func() []string { return l.listReadyPods(t, kube.PodQuery{Node: "n1"}) }
	l.waitFor(t, "the static pods", func() bool { return len(listPods()) == staticPods })

	l.setUpSite(t, readFile(t, "testdata/master-site.yaml"))
	const describe = `set /etc/site-audit/policy.yaml /etc/kubernetes/manifests/vip.yaml
		stat -c '%n %a %u:%g' "$@"; cat "$@" || true`
	files := l.runOn(t, *l.n1, describe)
	oldPods := listPods()
	oldMembers := members()
	old := l.markOldSystem(t)

	require.Contains(t, l.requireRefused(t), "restart=", "the master has no BMC")
	require.Equal(t, oldMembers, members())

	versionsUpTo := l.watchNode(t)
	l.runNcnctl(t, rebuild+" --accept restart=lab")

	pods := listPods()
	require.Len(t, pods, staticPods)
	for _, pod := range pods {
		require.NotContains(t, oldPods, pod)
	}

	l.requireNewMirroredSystem(t, old)
	require.Equal(t, files, l.runOn(t, *l.n1, describe))
	l.changeWorker(t, "grep -q /livez /var/log/audit/api.log")
	require.NotEqual(t, oldMembers, members())
	require.Regexp(t, `^(\w+, started, .*, false\n){3}$`, members(), "three voting members")

	isOld := func(n corev1.Node) bool { return string(n.UID) == old.UID }
	first := slices.DeleteFunc(versionsUpTo(l.readNode(t).Version), isOld)[0]
	require.Empty(t, first.Status.NodeInfo.BootID, "the kubelet has created the Node")
	require.True(t, first.Spec.Unschedulable)

	l.runNcnctl(t, "rebuild n1 --dry-run --accept restart=lab") // the join's own manifests have no losses
	l.requireBootsFromEachDisk(t)
}

func (l *serverLab) markOldSystem(t *testing.T) kube.Node {
	l.changeWorker(t, "touch /var/old")
	return l.readNode(t)
}

// requireRefused returns the output of a rebuild that must leave n1 alone.
func (l *netbootLab) requireRefused(t *testing.T) string {
	boots := l.n1.countBoots(t)
	refusal := l.waitForFailure(t, l.startNcnctl(t, rebuild))
	require.Equal(t, boots, l.n1.countBoots(t))
	l.requireInService(t)
	return refusal
}

// describeRoot prints the level of the root's array, its number of disks, and how many are missing.
const describeRoot = `cd "/sys/dev/block/$(mountpoint -d /)/md" && cat level raid_disks degraded | xargs || true`

func (l *serverLab) requireNewMirroredSystem(t *testing.T, old kube.Node) {
	l.connect(t)
	l.requireInService(t)
	node := l.readNode(t)
	require.NotEqual(t, old.UID, node.UID)
	require.Equal(t, old.Labels, node.Labels)
	l.waitFor(t, "the old taints", func() bool { return reflect.DeepEqual(old.Taints, l.readNode(t).Taints) })
	l.changeWorker(t, "test ! -e /var/old && grep "+l.volume.serial+" /srv/precious")
	require.Equal(t, "raid1 2 0", l.runOn(t, *l.n1, describeRoot))
}

// requireBootsFromEachDisk splits the mirror, and so ends a scenario.
func (l *serverLab) requireBootsFromEachDisk(t *testing.T) {
	l.changeWorker(t, "systemctl disable kubelet containerd; mdadm --wait /dev/md/*; sync")
	for _, d := range l.mirror {
		l.n1.machine.kill()
		l.powerOn(d, l.volume)
		l.waitForConsole(t, nil, "n1 login:")
		l.connect(t)
		require.Equal(t, "raid1 2 1", l.runOn(t, *l.n1, describeRoot))
	}
}
