package fakes

import (
	"cmp"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/cmdline"
	"github.com/ncnkit/lifecycle/internal/fakemodel/membss"
	"github.com/ncnkit/lifecycle/internal/fakemodel/stableid"
	"github.com/ncnkit/lifecycle/power"
)

// losePower ends the boot at once.
func (m *Machine) losePower() {
	m.power = power.Off
	m.stopOS()
}

func (m *Machine) stopOS() {
	if m.up {
		m.up, m.downSince = false, m.c.clock.Now()
		close(m.down)
		m.endServices()
		m.attributeDisruptionToRun()
		m.c.kube.HandleKubeletStop(m.node.Name)
		if m.node.Role == lifecycle.Master {
			_ = m.c.etcd.Stop(m.node.Name)
		}
	}
	m.boots++ // invalidates the timers of the previous boot
	m.stopPods()
	m.removeCPSPod()
}

// powerOn starts a boot: first the firmware, then the boot script or the disk.
func (m *Machine) powerOn() {
	m.power = power.On
	m.boots++
	m.scheduleInThisBoot(m.c.layout.POST, func() { m.bootFromDiskOrNetwork(m.boots) })
}

// schedule calls run after d. The cluster runs its timers only when it is accessed, which a boot
// server would notice. So a kubeadm machine also sets a timer of the runtime.
func (m *Machine) schedule(d time.Duration, run func()) {
	m.c.clock.ScheduleAfter(d, run)
	if m.kubeadm != nil {
		time.AfterFunc(time.Until(m.c.clock.EventTime().Add(d)), m.c.RunDueTimers)
	}
}

// scheduleInThisBoot calls run after d, unless the present boot ends before.
func (m *Machine) scheduleInThisBoot(d time.Duration, run func()) {
	boot := m.boots
	m.schedule(d, func() {
		if boot == m.boots {
			run()
		}
	})
}

// bootFromDiskOrNetwork simulates the firmware and iPXE.
func (m *Machine) bootFromDiskOrNetwork(boot int) {
	device := m.boot.Device
	if m.isNetworkFirst && device == power.DeviceNone {
		device = power.PXE
	}
	if !m.boot.Persistent {
		m.boot = power.Boot{Device: power.DeviceNone}
	}
	if m.kubeadm != nil {
		m.bootKubeadmMachine(device)
		return
	}
	if device == power.Disk { // install_grub2 leaves these out (metal-provision, metal-lib.sh)
		isMetal := func(param string) bool { return strings.HasPrefix(param, "metal.") }
		m.cmdline = strings.Join(slices.DeleteFunc(strings.Fields(m.cmdline), isMetal), " ")
	}
	if device != power.PXE && m.devices.HasInstalledOS() {
		if !m.c.isImageUnbootable(m.image) {
			m.startOS(m.cmdline)
			m.finishBoot()
		}
		return
	}
	m.c.bss.RecordFetch(m.node.XName, "bootscript")
	m.retryUntil(m.canFetchBootImage, func() { m.runInitramfs(boot) }) // the boot script ends in a retry
}

// runInitramfs simulates a network boot from the start of the kernel.
func (m *Machine) runInitramfs(boot int) {
	params, _ := m.c.bss.KernelCommandLine(m.node.XName)
	armed := isArmedByParams(params)
	if armed {
		m.c.checkArmedBootHasRun(m)
		for _, d := range m.devices.Disks {
			if d.Tran != "usb" {
				d.Children, d.Signature, d.Label, d.Owner = nil, "", "", ""
			}
		}
		switch m.node.Role {
		case lifecycle.Master:
			_ = m.c.etcd.Erase(m.node.Name)
		case lifecycle.Storage:
			m.c.checkNoOSDDataLost(m.node.Name)
			m.c.checkLossOfOSDsAccepted(m.node.Name)
		}
	}
	for _, name := range m.devices.ErasedTables { // the kernel had the partitions until this boot
		if d := m.devices.FindDevice(name); d != nil {
			d.Children = nil
		}
	}
	m.devices.ErasedTables = nil
	if !armed && !m.devices.HasInstalledOS() &&
		strings.Contains(cmdline.Value(params, "metal.server"), "/boot-images/") {
		return // since CSM 1.5, the initramfs partitions only the disks of an armed node, and otherwise stops
	}
	if armed || !m.devices.HasInstalledOS() || resetsOverlay(params) {
		m.checkErasingBootHasPermit()
		m.checkNotErasedByRetry()
		m.checkLossesAccepted(m.devices.Disks)
		m.installOS(params)
		m.creditInstallation(armed)
	}
	if m.c.isImageUnbootable(m.image) || m.c.isImageUnbootable(cmdline.Value(params, "metal.server")) {
		return
	}
	m.c.clock.ScheduleAfter(m.c.layout.Boot/2, func() {
		if boot != m.boots {
			return
		}
		first := m.files == nil
		m.startOS(params)
		if !m.isCloudInitRunning() {
			m.finishBoot()
			return
		}
		m.c.bss.RecordFetch(m.node.XName, "user-data")
		m.c.clock.ScheduleAfter(m.c.layout.Boot-m.c.layout.Boot/2, func() {
			if boot == m.boots {
				m.retryUntil(func() bool { return !first || m.findDownBootDependency() == nil }, func() {
					if !first || !m.getsDeadJoinCommand() {
						m.finishBoot()
					}
				})
			}
		})
	})
}

// installOS simulates the installation by dracut-metal-mdsquash on empty disks.
func (m *Machine) installOS(params string) {
	m.generation++
	m.c.applyKubeadmPreparation()
	kept := m.survivingCephFiles()
	m.clearSystemState()
	m.image, m.cephFiles = cmdline.Value(params, "metal.server"), kept
	m.installKubernetes()
	m.layOutDisks()
	m.devices.CreateMissingLogicalVolumes(m.node.Role)
}

// survivingCephFiles returns the files on the volumes of a storage node, if these exist. cloud-init
// does not format a volume that has the wanted label (cc_disk_setup.py, "skipping formating").
func (m *Machine) survivingCephFiles() map[string]*File {
	if d := m.devices.FindDevice("/dev/md127"); m.node.Role != lifecycle.Storage || d == nil || len(d.Children) == 0 {
		return nil
	}
	if m.files == nil { // the last installation never started
		return m.cephFiles
	}
	kept := map[string]*File{}
	for _, name := range slices.Concat(m.filesUnder("/etc/ceph"), m.filesUnder("/var/lib/ceph")) {
		kept[name] = m.files[name]
	}
	return kept
}

// clearSystemState drops all state that the system disks hold.
func (m *Machine) clearSystemState() {
	m.neededKeys = cmp.Or(m.encryptionKeys(), m.neededKeys)
	m.files, m.images, m.packages = nil, nil, nil
	m.disabled, m.cephFiles = nil, nil
	m.devices.ForgetInactiveVolumes()
	if m.kubeadm != nil {
		m.kubeadm.system = kubeadmSystem{}
	}
	if m.node.Role == lifecycle.Storage {
		m.c.ceph.SetDaemonsRunning(m.node.Name, false)
	}
}

// startOS simulates the start of the operating system.
func (m *Machine) startOS(params string) {
	m.startKernel(params)
	if m.files == nil {
		m.files, m.changed = map[string]*File{}, map[*File]time.Time{}
		m.putFile("/etc/cray/xname", m.xname+"\n", 0o644)
		m.putFile("/etc/hostname", m.node.Name+"\n", 0o644)
		maps.Copy(m.files, m.cephFiles)
		m.writeMasterFiles()
		m.replaceEtcdMember()
		m.writeCephFiles()
		m.writeServiceFiles()
		m.putFile("/root/.ssh/authorized_keys", fmt.Sprintf("ssh-ed25519 AAAA-of-generation-%d root\n", m.generation),
			0o600)
		if m.generation == 1 {
			m.putFile("/root/.ssh/id_rsa", "private key of "+m.node.Name+"\n", 0o600)
			m.putFile("/root/.ssh/id_rsa.pub", "ssh-rsa AAAA root@"+m.node.Name+"\n", 0o644)
			m.putFile("/root/.ssh/authorized_keys", "ssh-ed25519 AAAA-of-the-operators ops\n", 0o600)
		}
	}
	if xname := m.files["/etc/cray/xname"]; xname != nil { // csm-node-identity.sh writes it at each boot
		xname.ModTime = m.c.clock.EventTime()
	}
	m.mountMemoryFileSystems()
	m.bootServices()
	m.startEtcd()
	m.c.ceph.HandleDaemonStart(m.node.Name)
	m.startCloudInit()
	m.loadedKeys = m.encryptionKeys()
}

func (m *Machine) startKernel(params string) {
	m.up, m.unpermittedBoot = true, ""
	m.bootFinished = false
	m.down = make(chan struct{})
	m.cmdline = params
	m.bootID = stableid.UUID("boot", m.node.Name, m.generation, m.boots)
}

// mountMemoryFileSystems drops the files that the previous boot had in memory.
func (m *Machine) mountMemoryFileSystems() {
	for name := range m.files {
		if isPathUnder("/run", name) {
			delete(m.files, name)
		}
	}
	m.mkdirAll("/run", 0o755)
	m.mkdirAll("/tmp", 0o777|fs.ModeSticky)
}

// finishBoot simulates the end of a boot.
func (m *Machine) finishBoot() {
	m.bootFinished, m.hasPods = true, m.isKubernetesNode()
	m.finishCloudInit()
	if m.c.kube != nil {
		m.retryEtcdJoin(func() { m.c.kube.HandleMachineBoot(m.node.Name) })
	}
	if !m.isKubernetesNode() {
		m.clearDisruption()
	}
	m.startStateReporter()
	m.startPendingCPSPod()
}

// canFetchBootImage reports whether the machine gets the files of its next network boot.
func (m *Machine) canFetchBootImage() bool {
	d, _ := m.c.bss.BootData(m.node.XName)
	params := d.CommandLine()
	onDisk := cmdline.NoWipeValue(params) == "1" && m.devices.HasInstalledOS() &&
		cmdline.Value(params, "rd.live.overlay.reset") != "1"
	return m.c.hasS3ServerExcept(nil) && m.c.hasBootImage(d.Kernel) &&
		(onDisk || m.c.hasBootImage(cmdline.Value(params, "metal.server")))
}

// findDownBootDependency returns a node that is down, and from which the machine's first boot
// copies files (node-images, kubernetes-cloudinit.sh). A real node waits only 10 minutes for
// ncn-s001.
func (m *Machine) findDownBootDependency() *Machine {
	for _, source := range []*Machine{m.c.firstMaster(), m.c.machines["ncn-s001"]} {
		if m.node.Role != lifecycle.Storage && source != nil && source != m && !source.up {
			return source
		}
	}
	return nil
}

// retryUntil calls then as soon as ready holds, unless this boot ends before.
func (m *Machine) retryUntil(ready func() bool, then func()) {
	if ready() {
		then()
		return
	}
	boot := m.boots
	m.c.clock.ScheduleAfter(m.c.clock.ScaleByPace(30*time.Second), func() {
		if boot == m.boots {
			m.retryUntil(ready, then)
		}
	})
}

// The state files of cloud-init (its systemd/cloud-init-generator.tmpl and
// cloudinit/cmd/status.py).
const (
	cloudInitDisabled = "/etc/cloud/cloud-init.disabled"
	cloudInitEnabled  = "/run/cloud-init/enabled"
	cloudInitStatus   = "/run/cloud-init/status.json"
	cloudInitResult   = "/run/cloud-init/result.json"
)

// startCloudInit simulates the first stage. CSM runs that stage on later boots too, and no other
// (cloud-init-oneshot.service; metal-provision, net-init.sh).
func (m *Machine) startCloudInit() {
	m.putFile(cloudInitStatus, "{}\n", 0o644)
	if m.files[cloudInitDisabled] == nil {
		m.putFile(cloudInitEnabled, "", 0o644)
	}
}

func (m *Machine) isCloudInitRunning() bool {
	return m.files[cloudInitEnabled] != nil && m.files[cloudInitResult] == nil
}

// finishCloudInit simulates the last stage, in which CSM turns cloud-init off for all later boots
// (docs-csm, operations/node_management/Rebuild_NCNs/Power_Cycle_and_Rebuild_Nodes.md).
func (m *Machine) finishCloudInit() {
	if !m.isCloudInitRunning() {
		return
	}
	m.putFile(cloudInitDisabled, "", 0o644)
	// a fake clock may stand still until the next change
	m.files[cloudInitDisabled].ModTime = m.c.clock.EventTime().Add(-time.Nanosecond)
	m.putFile("/var/log/cloud-init-output.log", "The system is finally up, after 183.52 seconds\n", 0o640)
	m.putFile(cloudInitResult, "{}\n", 0o644)
	if m.c.layout.PhoneHome {
		m.phoneHome()
	}
}

// phoneHome simulates a post to /phone-home of BSS, which fails for a node without an entry.
func (m *Machine) phoneHome() {
	said := membss.PhoneHome{
		ED25519: m.cachedPublicHostKey(), InstanceID: m.node.XName, Hostname: m.node.Name, FQDN: m.node.Name + ".nmn",
	}
	store, err := m.c.bss.PrepareHostPatch(m.node.XName, m.c.bss.PhoneHomeParams(said, m.node.XName))
	switch {
	case err != nil:
	case m.boots == 0: // the initial boot of a new cluster
		store()
	default:
		m.c.clock.ScheduleAfter(bssWriteDelay, store)
	}
}
