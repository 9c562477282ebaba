package vmtest_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

type scenario struct {
	name string
	run  func(*lab)
}

func TestWorker(t *testing.T) {
	runScenarios(t, worker,
		scenario{"package fakes has the same disks", (*lab).compareWithFakes},
		scenario{"a rebuild installs the node again", (*lab).testRebuildWorker},
		scenario{"a node with blank disks is rebuilt", (*lab).rebuildOnBlankDisks},
		scenario{"a node whose new image does not boot is rolled back", (*lab).rollBackBrokenImage},
		scenario{"a reset in the middle of the erasing", (*lab).resetWhileErasing},
		scenario{"the network is cut in the middle of the erasing", (*lab).cutWhileErasing},
		scenario{"a run that is killed while the node erases is resumed", (*lab).killedWhileErasing},
		scenario{"a process that holds a mount", (*lab).testBusyMount},
		scenario{"LVM on the third disk is erased", (*lab).wipeLVM},
		scenario{"LVM on an array on the third disk is erased", (*lab).wipeLVMOnArray},
		scenario{"an OSD that is not active is refused", (*lab).testForeignOSD},
	)
}

func TestMaster(t *testing.T) {
	runScenarios(t, master,
		scenario{"package fakes has the same disks", (*lab).compareWithFakes},
		scenario{"a rebuild installs the node again", (*lab).rebuildMaster},
	)
}

func TestStorage(t *testing.T) {
	runScenarios(t, storage,
		scenario{"package fakes has the same disks", (*lab).compareWithFakes},
		scenario{"a rebuild keeps the OSDs", func(l *lab) {
			l.rebuildStorage(ncn.Image("ncn-images/ceph", "0.1.110"))
		}},
		scenario{"an upgrade to a later generation keeps the arrays too", (*lab).upgradeStorage},
	)
}

// runScenarios begins each scenario with the node as it was right after its installation.
func runScenarios(t *testing.T, n virtualNode, scenarios ...scenario) {
	t.Parallel()
	fixture := newNodeFixture(t, n)

	for _, scenario := range scenarios {
		t.Run(scenario.name, func(t *testing.T) {
			t.Parallel()
			began := time.Now()
			scenario.run(fixture.newScenario(t))
			t.Logf("took %v", time.Since(began).Round(time.Second))
		})
	}
}

// listLayout prints what is on the disks, without names that change from boot to boot.
const listLayout = `lsblk --noheadings --raw --output TYPE,FSTYPE,LABEL,MOUNTPOINT | sort`

// compareWithFakes checks that a fake node has the same disk layout. It ignores partition tables,
// which lsblk does not show, and the labels of RAID members.
func (l *lab) compareWithFakes() {
	var want, got []string
	var list func([]*blockdev.Device) []*blockdev.Device
	list = func(devices []*blockdev.Device) []*blockdev.Device {
		for _, d := range devices {
			fields := []string{d.Type, strings.TrimPrefix(d.Signature, "gpt"), d.Label, d.Mount}
			want = append(want, strings.Join(fields, " "))
			list(d.Children)
		}
		return devices
	}
	l.Machine(l.node.Name[:5] + "001").ChangeDisks(list)

	for line := range strings.Lines(l.runShell(listLayout)) {
		if !strings.HasPrefix(line, "loop ") {
			got = append(got, strings.TrimSuffix(line, "\n"))
		}
	}

	unique := func(lines []string) []string {
		for i, line := range lines {
			if strings.HasPrefix(line, "part linux_raid_member ") {
				lines[i] = "part linux_raid_member"
			}
		}
		slices.Sort(lines)
		return slices.Compact(lines)
	}
	require.Equal(l.t, unique(want), unique(got))
}

func (l *lab) ncnHost() ncn.Host { return l.site.Host(l.node.Name) }

func newJobService(site *ncn.Site) *job.Service { return job.New(site.Journal, ncn.Kind(site)) }

func (l *lab) newRebuildSpec() ncn.Spec {
	return ncn.Spec{Op: ncn.OpRebuild, Hosts: []string{l.node.Name}, Role: ncn.Worker}
}

func (l *lab) testRebuildWorker() {
	before := l.runShell(listLayout)
	l.runShell("echo kept >/root/.ssh/config; echo lost >/root/other")

	require.NoError(l.t, ncn.Rebuild(l.ctx, l.ncnHost(), ncn.Worker))

	l.requireRebuilt(before)
	require.Equal(l.t, "kept", l.runShell("cat /root/.ssh/config"))
	require.Equal(l.t, "gone", l.runShell("test -e /root/other || echo gone"))
}

func (l *lab) rebuildMaster() {
	before := l.runShell(listLayout)
	l.runShell("cd /etc/cray/kubernetes/encryption; echo secret: k >d857.yaml; ln -sf d857.yaml current.yaml")

	require.NoError(l.t, ncn.Rebuild(l.ctx, l.ncnHost(), ncn.Master))

	require.Equal(l.t, "d857.yaml", l.runShell("readlink /etc/cray/kubernetes/encryption/current.yaml"))
	require.Equal(l.t, "secret: k", l.runShell("cat /run/kube-apiserver.keys"))
	l.requireRebuilt(before)
}

// rebuildStorage upgrades the node as CSM does: the OS is replaced, and the OSDs stay unchanged.
func (l *lab) rebuildStorage(image ncn.Option) {
	before := l.runShell(listLayout)
	osds := l.hashOSDDisks()
	l.runShell("echo lost >/root/other")
	l.OnCall(nil, func(c fakes.Call) error {
		if c.Name == "csm.spire-join" { // a fake master cannot log in to the virtual node
			l.runShell("systemctl enable --now spire-agent.service")
		}
		return nil
	})

	require.NoError(l.t, ncn.Rebuild(l.ctx, l.ncnHost(), ncn.Storage, image))

	l.runShell("curl --fail http://127.0.0.1/ && systemctl is-active keepalived.service && ls " +
		"/etc/systemd/system/*.wants/ceph-*@osd.*")
	require.Equal(l.t, "600", l.runShell("stat -c %a /etc/kubernetes/admin.conf"))
	l.requireRebuilt(before)
	require.Equal(l.t, osds, l.hashOSDDisks())
	require.Equal(l.t, "gone", l.runShell("test -e /root/other || echo gone"))
	l.runShell("grep fsid /etc/ceph/ceph.conf")
}

func (l *lab) upgradeStorage() {
	const uuid = "blkid --output value --match-tag UUID --match-token LABEL=ROOTRAID"
	before := l.runShell(uuid)

	l.rebuildStorage(ncn.Image("boot-images", "8f54f12c-5fe1-4f4e-9cb0-8102f2134aee"))

	require.Equal(l.t, before, l.runShell(uuid))
}

// hashOSDDisks returns the hashes of the disks of a storage node's OSDs.
func (l *lab) hashOSDDisks() []string {
	l.t.Helper()
	l.runShell("sync")

	var sums []string
	for i := 2; i < len(l.vm.disks); i++ {
		sum, err := l.vm.hashDisk(i)
		require.NoError(l.t, err)
		require.NotContains(l.t, sums, sum, "each has data of its own")
		sums = append(sums, sum)
	}
	return sums
}

// resetWhileErasing resets the node when one partition of three is erased. The run must end, and
// say that the result is unknown. The node comes back without that partition. A retry erases
// nothing, and the job repairs the node once an operator continues it.
func (l *lab) resetWhileErasing() {
	before := l.runShell(listLayout)
	l.pauseAt("wipefs", "--all /dev/sd?2", "sleep infinity")
	ended := make(chan error, 1)
	go func() { ended <- ncn.Rebuild(l.ctx, l.ncnHost(), ncn.Worker) }()
	l.waitPaused()
	require.NoError(l.t, l.vm.Do(l.ctx, power.BMC{}, power.ActionReset))

	err := <-ended
	require.ErrorIs(l.t, err, lifecycle.Unknown)
	l.t.Log(err)
	l.waitUp()
	l.requireDisarmed()
	require.Equal(l.t, 1, l.machine.Generation())
	require.NotEqual(l.t, before, l.runShell(listLayout))

	require.ErrorIs(l.t, ncn.Rebuild(l.ctx, l.ncnHost(), ncn.Worker), lifecycle.ErrNeedsAttention)

	jobs := newJobService(l.site)
	all, err := jobs.List(l.ctx, job.Filter{})
	require.NoError(l.t, err)
	require.Len(l.t, all, 1)
	require.NoError(l.t, jobs.Continue(l.ctx, all[0].ID))
	require.NoError(l.t, jobs.Execute(l.ctx, all[0].ID))
	l.requireRebuilt(before)
}

// cutWhileErasing disconnects the node's network. The node finishes erasing on its own, and the run
// picks up the result after reconnecting.
func (l *lab) cutWhileErasing() {
	before := l.runShell(listLayout)
	l.pauseAt("wipefs", "--all /dev/sd?2", "until ip -oneline link show eth0 | grep -q NO-CARRIER; do sleep 0.1; done")
	ended := make(chan error, 1)
	go func() { ended <- ncn.Rebuild(l.ctx, l.ncnHost(), ncn.Worker) }()
	l.waitPaused()

	var cut atomic.Bool
	var unanswered atomic.Int32
	l.OnCall(func(c fakes.Call) error {
		if c.Name == "ncn.wipe-status" && cut.Load() {
			unanswered.Add(1)
		}
		return nil
	}, nil)

	require.NoError(l.t, l.vm.setNetworkLink("off"))
	cut.Store(true)
	l.waitUntil("a status query has failed and is retried", func() bool { return unanswered.Load() >= 2 })
	require.NoError(l.t, l.vm.setNetworkLink("on"))

	require.NoError(l.t, <-ended)
	l.requireRebuilt(before)
}

// killedWhileErasing simulates a crash of the job's process right after the erasing has begun.
func (l *lab) killedWhileErasing() {
	before := l.runShell(listLayout)
	first := l.Journal().Process("first")
	ctx, cancel := context.WithCancel(l.ctx)
	defer cancel()
	var dead atomic.Bool
	killed := func(c fakes.Call) error {
		if c.Name == "ncn.wipe-start" && !dead.Swap(true) {
			first.Kill()
			cancel()
		}
		if dead.Load() {
			return errors.New("the process was killed")
		}
		return nil
	}

	doomed := *l.site
	doomed.Journal = first
	id, err := newJobService(&doomed).Submit(ctx, l.newRebuildSpec())
	require.NoError(l.t, err)

	l.OnCall(nil, killed)
	require.Error(l.t, newJobService(&doomed).Execute(ctx, id))
	l.OnCall(nil, nil)
	require.True(l.t, dead.Load())

	require.NoError(l.t, newJobService(l.site).Execute(l.ctx, id))
	l.requireRebuilt(before)
}

// testBusyMount keeps a mount busy that the wipe must unmount. The wipe stops before erasing, and
// restarts the services that it has stopped.
func (l *lab) testBusyMount() {
	before := l.runShell(listLayout)
	l.runShell("(cd /var/lib/kubelet && exec setsid sleep infinity) </dev/null >/dev/null 2>&1 &")

	err := ncn.Rebuild(l.ctx, l.ncnHost(), ncn.Worker)

	require.ErrorIs(l.t, err, lifecycle.Internal)
	require.ErrorContains(l.t, err, "/var/lib/kubelet does not unmount; its services run again; no disk was erased")
	require.Equal(l.t, before, l.runShell(listLayout))
	l.runShell("systemctl is-active kubelet.service && systemctl is-active containerd.service")
	require.Equal(l.t, 1, l.machine.Generation())
	l.requireDisarmed()
}

// clearThirdDisk stops what uses the worker's third disk, and empties it. Its name is in $disk.
const clearThirdDisk = `set -e
systemctl disable --now kubelet.service containerd.service
for pod in $(crictl pods --quiet); do crictl stopp $pod; done
umount --recursive /var/lib/kubelet /run/containerd /var/lib/containerd
umount /run/lib-containerd
disk=$(lsblk --noheadings --paths --output PKNAME $(blkid -L CONLIB))
wipefs --quiet --all $disk[123] $disk
udevadm settle
`

// useThirdDisk creates a volume group on $on, and runs containerd and the kubelet on its volumes.
const useThirdDisk = `pvcreate --quiet --yes $on
vgcreate --quiet metalvg1 $on
lvcreate --quiet --yes --name CONRUN --size 400M metalvg1
lvcreate --quiet --yes --name K8SLET --size 400M metalvg1
mkfs.xfs -q /dev/metalvg1/CONRUN
mkfs.xfs -q /dev/metalvg1/K8SLET
mount /dev/metalvg1/CONRUN /run/containerd
mount /dev/metalvg1/K8SLET /var/lib/kubelet
systemctl enable --now containerd.service kubelet.service
`

func (l *lab) wipeLVM() {
	l.runShell(clearThirdDisk + "on=$disk\n" + useThirdDisk)
	l.wipeThirdDisk()
}

func (l *lab) wipeLVMOnArray() {
	l.runShell(clearThirdDisk + `sgdisk -n1:2048:+1800M -n2:0:+1800M $disk
udevadm settle
mdadm --create /dev/md/DATA --run --quiet --assume-clean --homehost=any --level=mirror --raid-devices=2 ${disk}1 ${disk}2
on=/dev/md/DATA
` + useThirdDisk)
	l.wipeThirdDisk()
}

func (l *lab) wipeThirdDisk() {
	l.AllowArmed(l.node.Name)
	waiver := ncn.Waive("validate-before", "the scenario has unmounted /var/lib/containerd")
	require.NoError(l.t, ncn.Drain(l.ctx, l.ncnHost(), waiver))

	require.NoError(l.t, ncn.Wipe(l.ctx, l.ncnHost(), ncn.Worker))

	const largestDisk = "$(lsblk --noheadings --paths --nodeps --sort SIZE --output NAME | tail -n 1)"
	contents := l.runShell("lsblk --noheadings --output TYPE,FSTYPE,PTTYPE " + largestDisk + " | xargs")
	require.Equal(l.t, "disk", contents, "no partition, volume or signature is left")
}

// testForeignOSD puts a Ceph OSD on the third disk. Its volume group is inactive, so lsblk shows no
// volume.
func (l *lab) testForeignOSD() {
	l.runShell(clearThirdDisk + `vgcreate --quiet ceph-8f54f12c $disk
lvcreate --quiet --yes --name osd-block-6187f807 --extents 100%FREE ceph-8f54f12c
vgchange --activate n ceph-8f54f12c`)
	before := l.runShell(listLayout)

	err := ncn.Wipe(l.ctx, l.ncnHost(), ncn.Worker)

	require.Equal(l.t, lifecycle.StateRefused, lifecycle.StateOf(err))
	require.ErrorContains(l.t, err, "belongs to the volume group ceph-8f54f12c")
	require.Equal(l.t, before, l.runShell(listLayout))
	l.requireDisarmed()
}

// pauseAt makes a program of the node wait when it is called with arguments of this pattern.
func (l *lab) pauseAt(program, args, wait string) {
	l.t.Helper()
	l.runShell(`set -e
p=/usr/sbin/` + program + `
mv $p $p.real
cat >$p <<'END'
#!/bin/bash
if [ -e /run/pause ] && [[ "$*" == ` + strings.ReplaceAll(args, " ", `\ `) + ` ]]; then
  touch /run/paused
  ` + wait + `
fi
exec "$0.real" "$@"
END
chmod 755 $p
sync
touch /run/pause`)
}

func (l *lab) waitPaused() {
	l.t.Helper()
	l.waitUntil("the erasing gets that far", func() bool {
		out, err := l.exec.Run(l.ctx, l.node,
			lifecycle.Command{Name: "vmtest", Script: "test -e /run/paused && echo yes || echo no"})
		return err == nil && string(out.Stdout) == "yes\n"
	})
}

func (l *lab) requireRebuilt(disks string) {
	l.t.Helper()
	require.Equal(l.t, 2, l.machine.Generation())
	require.Equal(l.t, disks, l.runShell(listLayout))
	l.requireDisarmed()
}

func (l *lab) requireDisarmed() {
	l.t.Helper()
	e, err := l.BSS().Get(l.ctx, xname)
	require.NoError(l.t, err)
	require.False(l.t, bss.IsDiskWipeArmed(e), e.Params)
}
