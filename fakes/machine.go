package fakes

import (
	"cmp"
	"crypto/ed25519"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/internal/cmdline"
	"github.com/ncnkit/lifecycle/fakes/internal/stableid"
	"github.com/ncnkit/lifecycle/power"
)

// File is a file, directory or symbolic link of a machine.
type File struct {
	Mode     fs.FileMode // with fs.ModeDir or fs.ModeSymlink
	Data     []byte
	Link     string // of a symbolic link
	UID, GID int
	ModTime  time.Time
}

// Machine is the hardware and operating system of one node. Its methods are safe for concurrent use.
type Machine struct {
	c    *Cluster
	node lifecycle.Node
	uuid string

	power         power.State
	boot          power.Boot
	up            bool          // the operating system answers
	down          chan struct{} // closed when this boot ends
	boots         int
	bootID        string
	generation    int    // of the operating system: grows with each installation
	key           string // public host key in authorized_keys form; "" until its first use
	keyGeneration int    // generation of key
	image         string // metal.server of the last boot
	cmdline       string
	xname         string // content of /etc/cray/xname
	bootFinished  bool   // the boot has finished
	hasPods       bool   // the pods that a drain leaves are running
	kubelet       bool   // the kubelet runs, and its node is registered
	kubeletEpoch  int    // counts the kubelet's stops and starts, so that an older timer does nothing
	files         map[string]*File
	cephFiles     map[string]*File    // on volumes that have outlasted an installation, until the new system starts
	changed       map[*File]time.Time // ctime of the files for which it differs from ModTime
	images        map[string]bool     // of containers
	packages      map[string]string   // installed packages: name -> NEVRA
	rpmLocks      int                 // number of holders of the package database's lock
	disks         []*Device
	inactive      []inactiveVolume
	erasedTables  []string        // disks of the running system whose partition table was erased
	disabled      map[string]bool // services that were stopped and disabled
	knownHostKeys []string        // the node's host keys, as set by KeepHostKeys
	pid           int
	diskReport    []byte // the last snapshot, and its cache key
	diskReportKey string
	wipes         map[string]*wipeProcess // wipes run by a shell, by run and boot

	outage                 outageTracker
	ignoresShutdown        bool
	servesDVS, servesISCSI bool
	downSince              time.Time
	neededKeys             string // of encryption: those that the master had before its reinstallation
	loadedKeys             string // those that its API server has loaded

	hardware *Outside // real hardware that replaces this machine, or nil

	pendingPower   power.State         // target state of a power command, until a client reads this state
	pendingPowerBy lifecycle.Execution // the step of that command
	powerReplyLost bool                // the answer to a cycle or reset was lost, and the state was not read since
}

func (c *Cluster) addMachine(n lifecycle.Node) {
	m := &Machine{c: c, node: n, uuid: stableid.UUID("dmi", n.Name), power: power.On, xname: n.XName, pid: 1000}
	m.disks = newDisks(n)
	m.layOutDisks()
	image := c.Release().firstImage(n.Role)
	m.image = image.Server("")
	m.generation = 1
	m.knownHostKeys = []string{m.authorizedKey()}
	c.machines[n.Name], c.byXName[n.XName], c.byBMC[n.BMC] = m, m, m
	params := fmt.Sprintf("console=tty0 ip=mgmt0:dhcp ip=hsn0:auto6 rd.luks metal.server=%s metal.no-wipe=1 root=live:LABEL=SQFSRAID "+
		"rd.live.overlay=LABEL=ROOTRAID hostname=%s append nosplash quiet", m.image, n.Name)
	c.bss.AddNode(n, params, image)
	c.addCFSComponent(m)
	c.addHSMLocks(m)
	c.addBMCCredential(m)
	m.startSystem(params)
	m.finishBoot()
}

// Name returns the node's name.
func (m *Machine) Name() string { return m.node.Name }

// Generation returns the number of installations of the operating system.
func (m *Machine) Generation() int {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	m.c.runDueTimers()
	return m.generation
}

// BootID returns the boot ID of the running system.
func (m *Machine) BootID() string {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	m.c.runDueTimers()
	return m.bootID
}

// HostKey returns the SSH host key of the running system.
func (m *Machine) HostKey() ed25519.PrivateKey {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	return stableid.HostKey(m.node.Name, m.generation)
}

// Up reports whether the operating system answers.
func (m *Machine) Up() bool {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	m.c.runDueTimers()
	return m.up
}

// Down returns a channel that is closed when the present boot ends.
func (m *Machine) Down() <-chan struct{} {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	return m.down
}

// SetXName changes the xname that the machine reports, like a machine in the wrong slot.
func (m *Machine) SetXName(xname string) {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	m.xname = xname
	m.files["/etc/cray/xname"].Data = []byte(xname + "\n")
}

// losePower ends the boot at once.
func (m *Machine) losePower() {
	m.power = power.Off
	m.stopSystem()
}

func (m *Machine) stopSystem() {
	if m.up {
		m.up, m.downSince = false, m.c.now()
		close(m.down)
		m.recordOutage()
		m.c.kube.handleKubeletStop(m)
		if m.node.Role == lifecycle.Master {
			_ = m.c.etcd.Stop(m.node.Name)
		}
	}
	m.boots++ // invalidates the timers of the previous boot
	m.stopPods()
	m.stopProjector()
}

// powerOn starts a boot: first the firmware, then the boot script or the disk.
func (m *Machine) powerOn() {
	m.power = power.On
	m.boots++
	boot := m.boots
	m.c.scheduleAfter(m.c.layout.POST, func() {
		if boot == m.boots {
			m.runFirmware(boot)
		}
	})
}

// runFirmware simulates the firmware and iPXE.
func (m *Machine) runFirmware(boot int) {
	device := m.boot.Device
	if !m.boot.Persistent {
		m.boot = power.Boot{Device: power.DeviceNone}
	}
	if device == power.Disk { // install_grub2 leaves these out (metal-provision, metal-lib.sh)
		isMetal := func(param string) bool { return strings.HasPrefix(param, "metal.") }
		m.cmdline = strings.Join(slices.DeleteFunc(strings.Fields(m.cmdline), isMetal), " ")
	}
	if device != power.PXE && m.hasSystem() {
		if !m.c.isImageUnbootable(m.image) {
			m.startSystem(m.cmdline)
			m.finishBoot()
		}
		return
	}
	m.c.bss.RecordFetch(m.node.XName, "bootscript")
	m.retryUntil(m.canLoadImage, func() { m.runInitramfs(boot) }) // the boot script ends in a retry
}

// runInitramfs simulates a network boot from the start of the kernel.
func (m *Machine) runInitramfs(boot int) {
	params, _ := m.c.bss.CommandLine(m.node.XName)
	armed := cmdline.NoWipe(params) != "1"
	if armed {
		m.c.checkArmedBoot(m)
		for _, d := range m.disks {
			if d.Tran != "usb" {
				d.Children, d.Signature, d.Label, d.Owner = nil, "", "", ""
			}
		}
		switch m.node.Role {
		case lifecycle.Master:
			_ = m.c.etcd.Erase(m.node.Name)
		case lifecycle.Storage:
			m.c.checkDestroyedOSDs(m.node.Name)
		}
	}
	for _, name := range m.erasedTables { // the kernel had the partitions until this boot
		if d := m.findDevice(name); d != nil {
			d.Children = nil
		}
	}
	m.erasedTables = nil
	if !armed && !m.hasSystem() && strings.Contains(cmdline.Value(params, "metal.server"), "/boot-images/") {
		return // since CSM 1.5, the initramfs partitions only the disks of an armed node, and otherwise stops
	}
	if armed || !m.hasSystem() || cmdline.Value(params, "rd.live.overlay.reset") == "1" {
		m.installSystem(params)
	}
	if m.c.isImageUnbootable(m.image) || m.c.isImageUnbootable(cmdline.Value(params, "metal.server")) {
		return
	}
	m.c.scheduleAfter(m.c.layout.Boot/2, func() {
		if boot != m.boots {
			return
		}
		first := m.files == nil
		m.startSystem(params)
		if !m.runsCloudInit() {
			m.finishBoot()
			return
		}
		m.c.bss.RecordFetch(m.node.XName, "user-data")
		m.c.scheduleAfter(m.c.layout.Boot-m.c.layout.Boot/2, func() {
			if boot == m.boots {
				m.retryUntil(func() bool { return !first || m.findDownBootSource() == nil }, m.finishBoot)
			}
		})
	})
}

// hasSystem reports whether the disks have the mirrors of an installed system.
func (m *Machine) hasSystem() bool {
	mirrors := 0
	for _, d := range m.disks {
		for _, part := range d.Children {
			if part.Signature == "linux_raid_member" {
				mirrors++
			}
		}
	}
	return mirrors >= 3
}

// installSystem simulates the installation by dracut-metal-mdsquash on empty disks.
func (m *Machine) installSystem(params string) {
	m.generation++
	kept := m.listCephVolumes()
	m.clearSystemState()
	m.image, m.cephFiles = cmdline.Value(params, "metal.server"), kept
	m.disableCFSComponent()
	m.layOutDisks()
	m.layOutVolumes()
}

// listCephVolumes returns the files on the volumes of a storage node, if these exist. cloud-init does
// not format a volume that has the wanted label (cc_disk_setup.py, "skipping formating").
func (m *Machine) listCephVolumes() map[string]*File {
	if d := m.findDevice("/dev/md127"); m.node.Role != lifecycle.Storage || d == nil || len(d.Children) == 0 {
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
	m.inactive, m.disabled, m.cephFiles = nil, nil, nil
	if m.node.Role == lifecycle.Storage {
		m.c.setCephRunning(m.node.Name, false)
	}
}

// startSystem simulates the start of the operating system.
func (m *Machine) startSystem(params string) {
	m.up = true
	m.bootFinished = false
	m.down = make(chan struct{})
	m.cmdline = params
	m.bootID = stableid.UUID("boot", m.node.Name, m.generation, m.boots)
	if m.files == nil {
		m.files, m.changed = map[string]*File{}, map[*File]time.Time{}
		m.putFile("/etc/cray/xname", m.xname+"\n", 0o644)
		m.putFile("/etc/hostname", m.node.Name+"\n", 0o644)
		maps.Copy(m.files, m.cephFiles)
		m.writeMasterFiles()
		m.replaceEtcdMember()
		m.writeCephFiles()
		m.writeServiceFiles()
		m.putFile("/root/.ssh/authorized_keys", fmt.Sprintf("ssh-ed25519 AAAA-of-generation-%d root\n", m.generation), 0o600)
		if m.generation == 1 {
			m.putFile("/root/.ssh/id_rsa", "private key of "+m.node.Name+"\n", 0o600)
			m.putFile("/root/.ssh/id_rsa.pub", "ssh-rsa AAAA root@"+m.node.Name+"\n", 0o644)
			m.putFile("/root/.ssh/authorized_keys", "ssh-ed25519 AAAA-of-the-operators ops\n", 0o600)
		}
	}
	for name := range m.files { // files in memory are lost
		if isUnder("/run", name) {
			delete(m.files, name)
		}
	}
	m.mkdirAll("/run", 0o755)
	m.mkdirAll("/tmp", 0o777|fs.ModeSticky)
	m.startEtcd()
	m.startCloudInit()
	m.loadedKeys = m.encryptionKeys()
}

// finishBoot simulates the end of a boot.
func (m *Machine) finishBoot() {
	m.bootFinished, m.hasPods = true, m.isKubernetesNode()
	m.finishCloudInit()
	if m.c.kube != nil {
		m.joinAsMaster(func() { m.c.kube.handleMachineBoot(m) })
	}
	if !m.isKubernetesNode() {
		m.clearOutage()
	}
	m.reportCFSState()
	m.startProjector()
}

func (m *Machine) mkdirAll(name string, mode fs.FileMode) {
	for d := name; d != "/" && d != "."; d = path.Dir(d) {
		if _, ok := m.files[d]; !ok {
			m.files[d] = &File{Mode: fs.ModeDir | mode.Perm() | mode&fs.ModeSticky, ModTime: m.c.now()}
		}
	}
}

func (m *Machine) putFile(name, data string, mode fs.FileMode) {
	m.mkdirAll(path.Dir(name), 0o755)
	m.files[name] = &File{Mode: mode, Data: []byte(data), ModTime: m.c.now()}
}

// ReadFile returns the content of a file, also in /proc and /sys. Symbolic links are followed.
func (m *Machine) ReadFile(name string) ([]byte, error) {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	return m.readFile(name)
}

func (m *Machine) readFile(name string) ([]byte, error) {
	switch name {
	case "/proc/cmdline":
		return []byte(m.cmdline + "\n"), nil
	case "/proc/sys/kernel/random/boot_id":
		return []byte(m.bootID + "\n"), nil
	case "/sys/class/dmi/id/product_uuid":
		return []byte(m.uuid + "\n"), nil
	case "/proc/mounts":
		return m.formatMounts(), nil
	}
	if disk, ok := strings.CutSuffix(name, "/device/transport"); ok { // below /sys/class/block
		if d := m.findDevice("/dev/" + path.Base(disk)); d != nil && d.Transport != "" {
			return []byte(d.Transport + "\n"), nil
		}
	}
	f, err := m.statFile(name)
	if err != nil {
		return nil, err
	}
	if f.Mode.IsDir() {
		return nil, &fs.PathError{Op: "read", Path: name, Err: fmt.Errorf("is a directory")}
	}
	return slices.Clone(f.Data), nil
}

// Stat returns a copy of the file, following symbolic links; Lstat does not follow the last.
func (m *Machine) Stat(name string) (File, error) {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	switch name {
	case "/proc/cmdline", "/proc/sys/kernel/random/boot_id", "/sys/class/dmi/id/product_uuid":
		return File{Mode: 0o444}, nil
	case "/":
		return File{Mode: fs.ModeDir | 0o755}, nil
	}
	if m.findDevice(name) != nil {
		return File{Mode: fs.ModeDevice | 0o660}, nil
	}
	if m.isGossSuiteFile(name) {
		return File{Mode: 0o644}, nil
	}
	f, err := m.statFile(name)
	if err != nil {
		return File{}, err
	}
	return *f, nil
}

// Lstat is [Machine.Stat] without following a symbolic link at the end of the path.
func (m *Machine) Lstat(name string) (File, error) {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	f, ok := m.files[path.Clean(name)]
	if !ok {
		return File{}, &fs.PathError{Op: "lstat", Path: name, Err: fs.ErrNotExist}
	}
	return *f, nil
}

func (m *Machine) statFile(name string) (*File, error) {
	name = path.Clean(name)
	for range 8 {
		f, ok := m.files[name]
		if !ok {
			break
		}
		if f.Mode&fs.ModeSymlink == 0 {
			return f, nil
		}
		if path.IsAbs(f.Link) {
			name = path.Clean(f.Link)
		} else {
			name = path.Join(path.Dir(name), f.Link)
		}
	}
	return nil, &fs.PathError{Op: "open", Path: name, Err: fs.ErrNotExist}
}

// WriteFile creates or replaces a file whose directory exists.
func (m *Machine) WriteFile(name string, f File) error {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	name = path.Clean(name)
	if dir, err := m.statFile(path.Dir(name)); path.Dir(name) != "/" && (err != nil || !dir.Mode.IsDir()) {
		return &fs.PathError{Op: "open", Path: name, Err: fs.ErrNotExist}
	}
	f.Data = slices.Clone(f.Data)
	f.ModTime = m.c.now()
	m.files[name] = &f
	return nil
}

// Mkdir creates a directory, like mkdir(2). The parent must exist, and name must not.
func (m *Machine) Mkdir(name string, mode fs.FileMode) error {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	return m.makeDir(name, mode)
}

func (m *Machine) makeDir(name string, mode fs.FileMode) error {
	name = path.Clean(name)
	if _, ok := m.files[name]; ok {
		return &fs.PathError{Op: "mkdir", Path: name, Err: fs.ErrExist}
	}
	if _, ok := m.files[path.Dir(name)]; !ok && path.Dir(name) != "/" {
		return &fs.PathError{Op: "mkdir", Path: name, Err: fs.ErrNotExist}
	}
	m.files[name] = &File{Mode: fs.ModeDir | mode.Perm(), ModTime: m.c.now()}
	return nil
}

// Remove removes a file or an empty directory.
func (m *Machine) Remove(name string) error {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	name = path.Clean(name)
	if _, ok := m.files[name]; !ok {
		return &fs.PathError{Op: "remove", Path: name, Err: fs.ErrNotExist}
	}
	for other := range m.files {
		if other != name && isUnder(name, other) {
			return &fs.PathError{Op: "remove", Path: name, Err: fmt.Errorf("directory not empty")}
		}
	}
	delete(m.files, name)
	if name == etcdData && m.node.Role == lifecycle.Master {
		_ = m.c.etcd.Erase(m.node.Name)
	}
	return nil
}

// Files returns the paths at and under dir, sorted.
func (m *Machine) Files(dir string) []string {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	return m.filesUnder(dir)
}

func (m *Machine) filesUnder(dir string) []string {
	var names []string
	for name := range m.files {
		if isUnder(dir, name) {
			names = append(names, name)
		}
	}
	sort.Strings(names)
	return names
}

// XName returns the machine's xname in the inventory.
func (m *Machine) XName() string { return m.node.XName }

// BMC returns the name and address of the machine's BMC.
func (m *Machine) BMC() string { return m.node.BMC }

// AuthorizedKey returns the running system's host key in authorized_keys form.
func (m *Machine) AuthorizedKey() string {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	return m.authorizedKey()
}

// authorizedKey caches the key, because generating one is slow.
func (m *Machine) authorizedKey() string {
	if m.keyGeneration != m.generation {
		m.key, m.keyGeneration = stableid.AuthorizedKey(stableid.HostKey(m.node.Name, m.generation)), m.generation
	}
	return m.key
}
