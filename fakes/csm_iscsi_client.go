package fakes

import (
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
	"github.com/ncnkit/lifecycle/internal/pathtree"
)

// logoutRecord, followed by a worker's name, is the file in which iscsi-change.sh records a logout.
const logoutRecord = "/run/ncn-iscsi-"

// iscsiClient is a compute or application node that reads its root file system by iSCSI: see
// [Cluster.EnableISCSIProjection]. Its methods are safe for concurrent use.
type iscsiClient struct {
	cluster *Cluster
	system  *Machine // has only files and services
	boots   int      // the compute node's boot count when its sessions were made
	hangs   bool

	sessions []*iscsiSession
	lastID   int
}

type iscsiSession struct {
	id         int
	target     *Machine
	generation int      // the target's generation at login
	images     []string // by LUN
}

func (s *iscsiSession) dir() string { return "/sys/class/iscsi_session/session" + strconv.Itoa(s.id) }

func (s *iscsiSession) connectionDir() string {
	return "/sys/class/iscsi_connection/connection" + strconv.Itoa(s.id) + ":0"
}

func (c *Cluster) addISCSIClient(xname string) {
	system := &Machine{cluster: c, node: lifecycle.Node{Name: xname, XName: xname}, files: map[string]*File{}}
	system.mkdirAll("/run", 0o755)
	boots, _ := c.compute.System(xname)
	c.iscsiClients[xname] = &iscsiClient{cluster: c, system: system, boots: boots}
}

// ISCSIClient returns the client with that xname, or nil.
func (c clusterInternals) ISCSIClient(xname string) simenv.ISCSIClient {
	c.mu.Lock()
	defer c.mu.Unlock()
	if client := c.iscsiClients[xname]; client != nil {
		return client
	}
	return nil
}

// SetHung makes the client ignore SSH, or respond again. A hung client keeps its sessions and its
// heartbeat. To turn a client off, use [Cluster.Compute].
func (cl *iscsiClient) SetHung(hangs bool) {
	cl.cluster.mu.Lock()
	defer cl.cluster.mu.Unlock()
	cl.hangs = hangs
}

// Targets returns the workers whose images the client can read, in the order of their names: the
// client has a disk for each LUN, and none is stale.
func (cl *iscsiClient) Targets() (workers []string) {
	cl.cluster.mu.Lock()
	defer cl.cluster.mu.Unlock()
	cl.cluster.clock.RunDueTimers()

	cl.sync()
	for _, s := range cl.sessions {
		hasAllDisks := len(cl.listDisks(s)) >= max(cl.cluster.countProjectedImages(), 1)
		isCurrent := slices.Equal(s.images, s.target.listLUNs())
		if hasAllDisks && isCurrent && s.target.acceptsISCSILogin() {
			workers = append(workers, s.target.node.Name)
		}
	}
	slices.Sort(workers)
	return workers
}

// ConnectToClient simulates ssh from a management node to an iSCSI client, for SSH servers. It
// returns a machine that has only files, services and Iscsiadm, or else ssh's error message.
func (c clusterInternals) ConnectToClient(xname string) (m *Machine, failure string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clock.RunDueTimers()
	client, failure := c.connectToClient(xname)
	if client == nil {
		return nil, failure
	}
	return client.system, ""
}

func (c *Cluster) connectToClient(xname string) (client *iscsiClient, failure string) {
	switch client = c.iscsiClients[xname]; {
	case client == nil:
		return nil, "ssh: Could not resolve hostname " + xname + ": Name or service not known\n"
	case !client.isUp():
		return nil, "ssh: connect to host " + xname + " port 22: No route to host\n"
	case client.hangs:
		return nil, "Connection timed out during banner exchange\n"
	}

	client.sync()
	for _, s := range client.sessions {
		state := "FAILED\n"
		if s.target.acceptsISCSILogin() {
			state = "LOGGED_IN\n"
		}
		client.system.putFile(s.dir()+"/state", state, 0o444)
	}
	return client, ""
}

func (cl *iscsiClient) usesISCSI() bool { return cl.isUp() && cl.cluster.countProjectedImages() > 0 }

func (cl *iscsiClient) isUp() bool {
	_, isUp := cl.cluster.compute.System(cl.system.node.XName)
	return isUp || cl.system.node.XName == simenv.ApplicationNode
}

// sync applies a shutdown or a boot of the compute node.
func (cl *iscsiClient) sync() {
	boots, _ := cl.cluster.compute.System(cl.system.node.XName)
	if cl.isUp() && boots == cl.boots {
		return
	}

	cl.boots = boots
	cl.sessions = nil
	cl.hangs = false
	clear(cl.system.files)
	clear(cl.system.disabled)
	cl.system.mkdirAll("/run", 0o755)

	for _, target := range cl.cluster.iscsiTargets {
		if cl.usesISCSI() && target.acceptsISCSILogin() {
			cl.logIn(target)
		}
	}
}

func (cl *iscsiClient) sessionTo(target *Machine) *iscsiSession {
	for _, s := range cl.sessions {
		if s.target == target {
			return s
		}
	}
	return nil
}

// logIn makes a session, with its files in sysfs (Linux, scsi_transport_iscsi.c).
func (cl *iscsiClient) logIn(target *Machine) {
	cl.lastID++
	s := &iscsiSession{id: cl.lastID, target: target, generation: target.generation, images: target.listLUNs()}
	cl.sessions = append(cl.sessions, s)

	cl.system.putFile(s.dir()+"/targetname", iqnPrefix+target.node.Name+"\n", 0o444)
	cl.system.putFile(s.dir()+"/state", "LOGGED_IN\n", 0o444)
	cl.system.putFile(s.connectionDir()+"/persistent_address", target.iscsiPortal+"\n", 0o444)
	cl.system.putFile(s.connectionDir()+"/persistent_port", "3260\n", 0o444)
	for lun := range s.images {
		device := fmt.Sprintf("%s/device/target%[2]d:0:0/%[2]d:0:0:%d", s.dir(), s.id, lun)
		cl.system.putFile(device+"/delete", "", 0o200)
		cl.system.mkdirAll(device+"/block", 0o755)
	}
}

// listDisks returns the file "delete" of each disk. A write to that file has removed the disk.
func (cl *iscsiClient) listDisks(s *iscsiSession) (disks []*File) {
	for name, f := range cl.system.files {
		if pathtree.IsWithin(name, s.dir()) && strings.HasSuffix(name, "/delete") && len(f.Data) == 0 {
			disks = append(disks, f)
		}
	}
	return disks
}

// Iscsiadm simulates these commands of open-iscsi 2.1 on a machine of ConnectToClient,
// for SSH servers. Other arguments end with status 64.
//
//	iscsiadm -m session -r ID -u
//	iscsiadm -m discovery -t sendtargets -p PORTAL
//	iscsiadm -m node -T TARGET -p PORTAL -l
func (m machineInternals) Iscsiadm(args []string, stderr io.Writer) (status int) {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.cluster.clock.RunDueTimers()
	client := m.cluster.iscsiClients[m.node.XName]
	if client == nil {
		return 127
	}
	return client.runIscsiadm(strings.Join(args, " "), stderr)
}

func (cl *iscsiClient) runIscsiadm(args string, stderr io.Writer) (status int) {
	var id int
	var name, portal string
	matches := func(format string, values ...any) bool {
		_, err := fmt.Sscanf(args+"\n", format+"\n", values...)
		return err == nil
	}

	var message string
	switch {
	case matches("-m session -r %d -u", &id):
		status, message = cl.endSession(id)
	case matches("-m discovery -t sendtargets -p %s", &portal):
		if target := cl.cluster.targetAtPortal(portal); target == nil || !target.acceptsISCSILogin() {
			status, message = 4, "cannot make connection to "+portal
		}
	case matches("-m node -T %s -p %s -l", &name, &portal):
		status, message = cl.startSession(name, portal)
	default:
		status, message = 64, "the fake does not imitate these arguments: "+args
	}

	if status != 0 {
		fmt.Fprintln(stderr, "iscsiadm:", message)
	}
	return status
}

func (c *Cluster) targetAtPortal(portal string) *Machine {
	for _, m := range c.iscsiTargets {
		if portal == net.JoinHostPort(m.iscsiPortal, "3260") {
			return m
		}
	}
	return nil
}

func (cl *iscsiClient) startSession(name, portal string) (status int, message string) {
	switch target := cl.cluster.targetAtPortal(portal); {
	case target == nil || name != iqnPrefix+target.node.Name:
		return 21, "No records found"
	case cl.sessionTo(target) != nil:
		return 15, "default: 1 session requested, but 1 already present."
	case !target.acceptsISCSILogin():
		return 8, "initiator reported error (8 - connection timed out)"
	default:
		cl.logIn(target)
		return 0, ""
	}
}

// endSession is session_logout_task of open-iscsi. Each disk is in use, as a path of multipath.
func (cl *iscsiClient) endSession(id int) (status int, message string) {
	at := slices.IndexFunc(cl.sessions, func(s *iscsiSession) bool { return s.id == id })
	if at < 0 {
		return 2, "Could not get session info for sid " + strconv.Itoa(id)
	}
	s := cl.sessions[at]
	if len(cl.listDisks(s)) > 0 {
		return 28, "initiator reported error (28 - device or resource in use)"
	}

	cl.sessions = slices.Delete(cl.sessions, at, at+1)
	maps.DeleteFunc(cl.system.files, func(name string, _ *File) bool {
		return pathtree.IsWithin(name, s.dir()) || pathtree.IsWithin(name, s.connectionDir())
	})
	return 0, ""
}

// mayLogOut simulates may_log_out of the clients' programs.
func (cl *iscsiClient) mayLogOut(worker string, out io.Writer) bool {
	own := cl.sessionTo(cl.cluster.machines[worker])
	if own == nil || len(cl.listDisks(own)) == 0 {
		return true
	}

	isOtherPath := func(s *iscsiSession) bool {
		return s != own && s.target.acceptsISCSILogin() && len(cl.listDisks(s)) > 0
	}
	if !slices.ContainsFunc(cl.sessions, isOtherPath) {
		fmt.Fprintln(out, "has no path to another worker")
		return false
	}

	for _, unit := range []string{"iscsid.service", "multipathd.service"} {
		if cl.system.disabled[unit] {
			fmt.Fprintln(out, unit, "is not active")
			return false
		}
	}
	return true
}

// printStatus simulates the clients' program in iscsi-status.sh.
func (cl *iscsiClient) printStatus(worker string, out io.Writer) {
	if !cl.mayLogOut(worker, out) {
		fmt.Fprintln(out, "logout=refused")
	}
	if cl.system.files[logoutRecord+worker] != nil {
		fmt.Fprintln(out, "state=pending")
	} else {
		fmt.Fprintln(out, "state=done")
	}
}

// changeSession simulates the clients' program in iscsi-change.sh, and reports its success.
func (cl *iscsiClient) changeSession(worker, action string, out io.Writer) bool {
	record := logoutRecord + worker
	if action == "login" && cl.system.files[record] == nil {
		return true
	}
	if action == "login" {
		fmt.Fprintln(out, "state=pending")
	}

	if s := cl.sessionTo(cl.cluster.machines[worker]); s != nil {
		fmt.Fprintln(out, "state=pending")
		if !cl.mayLogOut(worker, out) {
			return false
		}
		cl.system.putFile(record, net.JoinHostPort(s.target.iscsiPortal, "3260")+"\n", 0o644)
		for _, disk := range cl.listDisks(s) {
			disk.Data = []byte("1\n")
		}
		cl.endSession(s.id)
	}
	if action == "logout" {
		return true
	}

	portal := strings.Fields(string(cl.system.files[record].Data))[0]
	isLoggedIn := cl.runIscsiadm("-m discovery -t sendtargets -p "+portal, out) == 0 &&
		cl.runIscsiadm("-m node -T "+iqnPrefix+worker+" -p "+portal+" -l", out) == 0
	if !isLoggedIn {
		return false
	}
	if len(cl.listDisks(cl.sessionTo(cl.cluster.machines[worker]))) == 0 {
		fmt.Fprintln(out, "has no disks after the login")
		return false
	}

	delete(cl.system.files, record)
	return true
}
