package fakes

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/etcd"
)

// cephCluster simulates the Ceph cluster of the storage nodes, as far as its command line shows and changes it. The first three
// nodes run a monitor each. The pools have three copies of the data, each on another node.
type cephCluster struct {
	noout    map[string]bool // nodes with the flag noout
	down     map[string]bool // nodes whose daemons do not run
	osds     map[int]*cephOSD
	services []string          // deployed services
	config   map[string]string // options that were set
	crashes  int               // reports that are not archived
}

// cephOSD is an OSD in Ceph's list.
type cephOSD struct {
	node  string
	out   bool
	moved bool // the data were moved to other OSDs
}

const (
	cephFSID        = "8f54f12c-5fe1-4f4e-9cb0-8102f2134aee"
	cephTarget      = "ceph.target"
	cephConfig      = "/etc/ceph/ceph.conf"
	cephKeyringPath = "/var/lib/ceph/" + cephFSID + "/%s/keyring" // of a daemon
	cephKey         = "ssh-rsa AAAA-of-ceph ceph-" + cephFSID
	cephCopies      = 3
)

// writeCephFiles writes Ceph's files on a new storage node.
func (m *Machine) writeCephFiles() {
	if m.node.Role != lifecycle.Storage || m.generation > 1 {
		return
	}
	m.putFile(cephConfig, "[global]\nfsid = "+cephFSID+"\n", 0o644)
	m.putFile(fmt.Sprintf(cephKeyringPath, "mon."+m.node.Name), "[mon.]\n\tkey = of-the-monitors\n", 0o600)
	for _, osd := range m.c.osdsOf(m.node.Name) {
		m.writeOSDKeyring(osd)
	}
}

func (m *Machine) writeOSDKeyring(osd int) {
	m.putFile(fmt.Sprintf(cephKeyringPath, fmt.Sprintf("osd.%d", osd)), fmt.Sprintf("[osd.%d]\n\tkey = of-%s\n", osd, m.node.Name), 0o600)
}

// newOSD adds an OSD in use, and returns its number.
func (c *Cluster) newOSD(node string) int {
	id := 0
	for c.ceph.osds[id] != nil {
		id++
	}
	if c.ceph.osds == nil {
		c.ceph.osds = map[int]*cephOSD{}
	}
	c.ceph.osds[id] = &cephOSD{node: node}
	return id
}

// makeOSDs simulates Ceph's orchestrator, which creates OSDs on the empty disks of a node.
func (m *Machine) makeOSDs() {
	boot := m.boots
	m.c.scheduleAfter(m.c.layout.Boot, func() {
		for _, d := range m.disks[min(2, len(m.disks)):] {
			if boot == m.boots && d.Tran != "usb" && d.Signature == "" && len(d.Children) == 0 {
				osd := m.c.newOSD(m.node.Name)
				layOutOSD(d, osd)
				m.writeOSDKeyring(osd)
			}
		}
	})
}

// checkDestroyedOSDs checks the OSDs of a node after a boot that erased the node's disks.
func (c *Cluster) checkDestroyedOSDs(node string) {
	for _, id := range c.osdsOf(node) {
		if !c.ceph.osds[id].moved {
			c.addViolation("I3", "a boot of %s destroyed osd.%d, which had the only copy of its data", node, id)
		}
	}
}

// RunCeph simulates the command `ceph` with args, and returns its output and exit status.
func (c *Cluster) Ceph(args ...string) (stdout, stderr string, status int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.runDueTimers()
	return c.runCephCommand(args...)
}

// CephServices returns the services deployed with `ceph orch apply`, in the order of the commands.
func (c *Cluster) CephServices() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.ceph.services)
}

// FailureTolerance returns how many more masters may fail before etcd loses its quorum, and how many more storage nodes before Ceph falls below its minimum. A negative number means that the quorum or minimum is lost already.
func (c *Cluster) Tolerance() (masters, storage int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.etcd != nil {
		masters = etcd.Tolerance(c.etcd.Peek())
	}
	return masters, 1 - len(c.downStorageNodes())
}

// downStorageNodes returns the storage nodes whose daemons do not run.
func (c *Cluster) downStorageNodes() []string {
	return slices.DeleteFunc(c.storageNodes(), c.isCephRunning)
}

// storageNodes returns the storage nodes by name.
func (c *Cluster) storageNodes() (names []string) {
	for _, m := range c.sortedMachines() {
		if m.node.Role == lifecycle.Storage {
			names = append(names, m.node.Name)
		}
	}
	return names
}

// isCephRunning reports whether the daemons of a node run.
func (c *Cluster) isCephRunning(node string) bool { return c.machines[node].up && !c.ceph.down[node] }

// monitorNodes returns the nodes that have a monitor.
func (c *Cluster) monitorNodes() []string {
	nodes := c.storageNodes()
	return nodes[:min(3, len(nodes))]
}

// monitorQuorum returns the nodes whose monitors are in quorum, and how many monitors there are.
func (c *Cluster) monitorQuorum() (quorum []string, all int) {
	nodes := c.monitorNodes()
	for _, node := range nodes {
		if c.isCephRunning(node) {
			quorum = append(quorum, node)
		}
	}
	return quorum, len(nodes)
}

// osdsOf returns the OSDs of a node, according to Ceph.
func (c *Cluster) osdsOf(node string) (ids []int) {
	for _, id := range slices.Sorted(maps.Keys(c.ceph.osds)) {
		if c.ceph.osds[id].node == node {
			ids = append(ids, id)
		}
	}
	return ids
}

// formatCephHealth returns the output of `ceph health detail`.
func (c *Cluster) formatCephHealth() string {
	var warnings []string
	detail := ""
	warn := func(code, summary string, lines ...string) {
		warnings = append(warnings, summary)
		detail += fmt.Sprintf("[WRN] %s: %s\n", code, summary)
		for _, line := range lines {
			detail += "    " + line + "\n"
		}
	}
	quorum, monitors := c.monitorQuorum()
	var missing, osds, hosts, flags []string
	for rank, node := range c.storageNodes() {
		if c.ceph.noout[node] {
			flags = append(flags, "host "+node+" has flags noout")
		}
		if c.isCephRunning(node) {
			continue
		}
		if rank < monitors {
			missing = append(missing, fmt.Sprintf("mon.%s (rank %d) addr v2:10.252.1.%d:3300/0 is down (out of quorum)", node, rank, rank+1))
		}
		before := len(osds)
		for _, id := range c.osdsOf(node) {
			if !c.ceph.osds[id].out {
				osds = append(osds, fmt.Sprintf("osd.%d (root=default,host=%s) is down", id, node))
			}
		}
		if n := len(osds) - before; n > 0 {
			hosts = append(hosts, fmt.Sprintf("host %s (root=default) (%d osds) is down", node, n))
		}
	}
	if len(missing) > 0 {
		warn("MON_DOWN", fmt.Sprintf("%d/%d mons down, quorum %s", len(missing), monitors, strings.Join(quorum, ",")), missing...)
	}
	if len(osds) > 0 {
		warn("OSD_DOWN", fmt.Sprintf("%d osds down", len(osds)), osds...)
	}
	if len(flags) > 0 {
		warn("OSD_FLAGS", fmt.Sprintf("%d OSDs or CRUSH {nodes, device-classes} have {NOUP,NODOWN,NOIN,NOOUT} flags set", len(flags)), flags...)
	}
	if len(hosts) > 0 {
		plural := "s"
		if len(hosts) == 1 {
			plural = ""
		}
		warn("OSD_HOST_DOWN", fmt.Sprintf("%d host%s (%d osds) down", len(hosts), plural, len(osds)), hosts...)
	}
	if c.ceph.crashes > 0 {
		warn("RECENT_CRASH", fmt.Sprintf("%d daemons have recently crashed", c.ceph.crashes))
	}
	if len(warnings) == 0 {
		return "HEALTH_OK\n"
	}
	return "HEALTH_WARN " + strings.Join(warnings, "; ") + "\n" + detail
}

// runCephCommand simulates the commands of Ceph 16 that ncn uses. testdata/ceph.txt has the answers of a real cluster.
func (c *Cluster) runCephCommand(args ...string) (stdout, stderr string, status int) {
	if len(args) == 0 {
		return "", "ceph: no command is given\n", 1
	}
	line, last := strings.Join(args, " "), args[len(args)-1]
	node := c.machines[last]
	known := node != nil && node.node.Role == lifecycle.Storage
	begins := func(prefix string) bool { return strings.HasPrefix(line, prefix) }
	switch {
	case line == "fsid":
		return cephFSID + "\n", "", 0
	case line == "health":
		summary, _, _ := strings.Cut(c.formatCephHealth(), "\n")
		return summary + "\n", "", 0
	case line == "health detail":
		return c.formatCephHealth(), "", 0
	case begins("mon ok-to-stop "):
		return c.monitorOKToStop(last)
	case begins("osd set-group noout "), begins("osd unset-group noout "):
		if !known {
			return "", fmt.Sprintf("Error EINVAL: unable to parse osd id or crush node or device class: %q. \n", last), 22
		}
		if c.ceph.noout == nil {
			c.ceph.noout = map[string]bool{}
		}
		c.ceph.noout[last] = args[1] == "set-group"
		return "", "", 0
	case begins("osd ls-tree "):
		if !known {
			return "", fmt.Sprintf("Error ENOENT: %q does not exist\n", last), 2
		}
		for _, id := range c.osdsOf(last) {
			stdout += fmt.Sprintln(id)
		}
		return stdout, "", 0
	case line == "osd dump":
		return c.formatOSDDump(), "", 0
	case line == "osd df tree --format json":
		return c.formatOSDTree(), "", 0
	case line == "osd pool ls detail --format json":
		return fmt.Sprintf("\n[{\"pool_id\":2,\"pool_name\":\"data\",\"size\":%d}]", cephCopies), "", 0
	case begins("osd "):
		return c.runCephOSDCommand(args[1], args[2:])
	case line == "cephadm get-pub-key":
		return cephKey + "\n", "", 0
	case line == "crash archive-all":
		c.ceph.crashes = 0
		return "", "", 0
	case begins("config "):
		return c.runCephConfigCommand(args[1:])
	case begins("orch "):
		return c.runCephOrchCommand(args[1:])
	}
	return "", "no valid command found\nError EINVAL: invalid command\n", 22
}

func (c *Cluster) monitorOKToStop(node string) (stdout, stderr string, status int) {
	quorum, all := c.monitorQuorum()
	left := slices.DeleteFunc(quorum, func(n string) bool { return n == node })
	if 2*len(left) <= all {
		return "", fmt.Sprintf("Error EBUSY: not enough monitors would be available (%s) after stopping mons [%s]\n", strings.Join(left, ","), node), 16
	}
	return "", fmt.Sprintf("quorum should be preserved (%s) after stopping [%s]\n", strings.Join(left, ","), node), 0
}

func (c *Cluster) formatOSDDump() string {
	out := "epoch 7\nfsid " + cephFSID + "\n"
	for _, id := range slices.Sorted(maps.Keys(c.ceph.osds)) {
		osd, state, use := c.ceph.osds[id], "up  ", "in  weight 1"
		if !c.isCephRunning(osd.node) {
			state = "down"
		}
		if osd.out {
			use = "out weight 0"
		}
		out += fmt.Sprintf("osd.%d %s %s up_from 7\n", id, state, use)
	}
	return out
}

// formatOSDTree returns the output of `ceph osd df tree --format json`, without the unused fields.
func (c *Cluster) formatOSDTree() string {
	type item struct {
		ID       int     `json:"id"`
		Name     string  `json:"name"`
		Type     string  `json:"type"`
		Weight   float64 `json:"reweight"`
		Size     int64   `json:"kb"`
		Used     int64   `json:"kb_used"`
		Children []int   `json:"children,omitempty"`
		Status   string  `json:"status,omitempty"`
	}
	var nodes []item
	for i, node := range c.storageNodes() {
		nodes = append(nodes, item{ID: -2 - i, Name: node, Type: "host", Weight: -1, Children: c.osdsOf(node)})
		for _, id := range c.osdsOf(node) {
			osd := item{ID: id, Name: fmt.Sprintf("osd.%d", id), Type: "osd", Status: "up"}
			if !c.isCephRunning(node) {
				osd.Status = "down"
			}
			if !c.ceph.osds[id].out {
				osd.Weight, osd.Size, osd.Used = 1, osdDisk>>10, osdDisk>>12
			}
			nodes = append(nodes, osd)
		}
	}
	out, _ := json.Marshal(map[string]any{"nodes": nodes})
	return "\n" + string(out) + "\n"
}

// runCephOSDCommand simulates `ceph osd` commands with OSD numbers.
func (c *Cluster) runCephOSDCommand(verb string, args []string) (stdout, stderr string, status int) {
	var ids []int
	for _, arg := range args {
		if id, err := strconv.Atoi(arg); err == nil {
			ids = append(ids, id)
		}
	}
	list := strings.Join(args, ",")
	switch verb {
	case "ok-to-stop":
		return c.osdsOKToStop(ids, list)
	case "safe-to-destroy":
		for _, id := range ids {
			if osd := c.ceph.osds[id]; osd != nil && !osd.moved {
				return "", fmt.Sprintf("Error EBUSY: OSD(s) %s have 14 pgs currently mapped to them. \n", list), 16
			}
		}
		return "", fmt.Sprintf("OSD(s) %s are safe to destroy without reducing data durability.\n", list), 0
	case "out", "in":
		for _, id := range ids {
			stderr += c.markOSDInOrOut(id, verb)
		}
		return "", stderr + "\n", 0
	case "purge":
		osd := c.ceph.osds[ids[0]]
		switch {
		case osd == nil:
			return "", fmt.Sprintf("osd.%d does not exist\n", ids[0]), 0
		case c.isCephRunning(osd.node):
			return "", fmt.Sprintf("Error EBUSY: osd.%d is not `down`.\n", ids[0]), 16
		case !osd.moved:
			return "", fmt.Sprintf("Error EBUSY: OSD(s) %d have 14 pgs currently mapped to them. \n", ids[0]), 16
		}
		delete(c.ceph.osds, ids[0])
		return "", fmt.Sprintf("purged osd.%d\n", ids[0]), 0
	}
	return "", "Error EINVAL: invalid command\n", 22
}

// markOSDInOrOut simulates `ceph osd in` and `ceph osd out`. The data of an OSD that is out move to other nodes, if enough other nodes
// have OSDs.
func (c *Cluster) markOSDInOrOut(id int, verb string) string {
	osd := c.ceph.osds[id]
	switch {
	case osd == nil:
		return fmt.Sprintf("osd.%d does not exist. ", id)
	case osd.out == (verb == "out"):
		return fmt.Sprintf("osd.%d is already %s. ", id, verb)
	}
	osd.out, osd.moved = verb == "out", false
	c.scheduleAfter(c.layout.Boot, func() {
		hosts := map[string]bool{}
		for _, other := range c.ceph.osds {
			if !other.out && c.isCephRunning(other.node) {
				hosts[other.node] = true
			}
		}
		osd.moved = osd.out && len(hosts) >= cephCopies
	})
	return fmt.Sprintf("marked %s osd.%d. ", verb, id)
}

// osdsOKToStop simulates `ceph osd ok-to-stop`: the OSDs of at most one node may be missing.
func (c *Cluster) osdsOKToStop(ids []int, list string) (stdout, stderr string, status int) {
	missing, more := map[string]bool{}, false
	for id, osd := range c.ceph.osds {
		if osd.moved {
			continue
		}
		if stops := slices.Contains(ids, id); stops || !c.isCephRunning(osd.node) {
			missing[osd.node] = true
			more = more || stops && c.isCephRunning(osd.node)
		}
	}
	ok := !more || len(missing) < 2
	stdout = fmt.Sprintf("{\"ok_to_stop\":%v,\"osds\":[%s],\"num_ok_pgs\":14}\n", ok, list)
	if !ok {
		return stdout, "Error EBUSY: unsafe to stop osd(s) at this time (5 PGs are or would become offline)\n", 16
	}
	return stdout, "", 0
}

// runCephOrchCommand simulates `ceph orch` commands.
func (c *Cluster) runCephOrchCommand(args []string) (stdout, stderr string, status int) {
	line := strings.Join(args, " ")
	last := args[len(args)-1]
	switch {
	case strings.HasPrefix(line, "apply "):
		if !slices.Contains(c.ceph.services, last) {
			c.ceph.services = append(c.ceph.services, last)
		}
		return "Scheduled " + last + " update...\n", "", 0
	case strings.HasPrefix(line, "host add ") && c.machines[last] != nil:
		m := c.machines[last]
		if keys, _ := m.readFile("/root/.ssh/authorized_keys"); m.hardware == nil && !strings.Contains(string(keys), cephKey) {
			return "", "Error EINVAL: Failed to connect to " + last + "\n", 22
		}
		m.makeOSDs()
		return "Added host '" + last + "' with addr '10.252.1.1'\n", "", 0
	case strings.HasPrefix(line, "ps "):
		var daemons []string
		if m := c.machines[args[1]]; m != nil {
			daemons = m.cephDaemons()
		}
		if len(daemons) == 0 {
			return "No daemons reported\n", "", 0
		}
		stdout = "NAME          HOST      PORTS  STATUS\n"
		for _, daemon := range daemons {
			stdout += fmt.Sprintf("%-13s %s         running\n", daemon, args[1])
		}
		return stdout, "", 0
	case strings.HasPrefix(line, "daemon redeploy "):
		for _, node := range c.storageNodes() {
			if m := c.machines[node]; m.up && slices.Contains(m.cephDaemons(), last) {
				c.setCephRunning(node, true)
				return fmt.Sprintf("Scheduled to redeploy %s on host '%s'\n", last, node), "", 0
			}
		}
		return "", "Error EINVAL: Unable to find " + last + " daemon(s)\n", 22
	}
	return "", "Error EINVAL: invalid command\n", 22
}

// cephDaemons returns the daemons whose files are on the machine.
func (m *Machine) cephDaemons() (daemons []string) {
	if m.hardware != nil { // the files of connected hardware are not simulated
		return []string{"mon." + m.node.Name}
	}
	if _, err := m.statFile(cephConfig); err != nil {
		return nil
	}
	for _, name := range m.filesUnder("/var/lib/ceph/" + cephFSID) {
		if parts := strings.Split(name, "/"); parts[len(parts)-1] == "keyring" {
			daemons = append(daemons, parts[len(parts)-2])
		}
	}
	return daemons
}

func (c *Cluster) setCephRunning(node string, runs bool) {
	if c.ceph.down == nil {
		c.ceph.down = map[string]bool{}
	}
	c.ceph.down[node] = !runs
}

// RunsCeph reports whether daemons of Ceph run on the node.
func (m *Machine) RunsCeph() bool {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	return m.runsCeph()
}

func (m *Machine) runsCeph() bool {
	return m.node.Role == lifecycle.Storage && m.c.isCephRunning(m.node.Name)
}

// runCephScript simulates ncn's scripts that call ceph.
func (c *Cluster) runCephScript(name string, args []string, stdout, stderr io.Writer) error {
	var failed error
	ceph := func(args ...string) (string, bool) {
		out, errs, status := c.runCephCommand(args...)
		if status != 0 && failed == nil {
			failed = &exitError{status}
			_, _ = io.WriteString(stderr, errs)
		}
		return out, status == 0
	}
	able := func(args ...string) bool { _, _, status := c.runCephCommand(args...); return status == 0 }
	switch name {
	case "ncn.ceph-look":
		c.printCephStatus(args[0], stdout)
	case "ncn.ceph-noout":
		ceph("osd", args[0]+"-group", "noout", args[1])
	case "ncn.ceph-archive":
		ceph("crash", "archive-all")
	case "ncn.ceph-images":
		for _, option := range cephImageOptions() {
			out, _ := ceph("config", "get", "mgr", option)
			_, _ = io.WriteString(stdout, out)
		}
	case "ncn.ceph-key":
		fmt.Fprintln(stdout, cephKey)
	case "ncn.ceph-osds":
		for _, line := range []string{"fsid", "osd df tree --format json", "osd pool ls detail --format json"} {
			out, _ := ceph(strings.Fields(line)...)
			_, _ = io.WriteString(stdout, out)
		}
	case "ncn.ceph-empty":
		if args = append([]string{"osd", "safe-to-destroy"}, args...); able(args...) {
			fmt.Fprintln(stdout, "empty")
		} else {
			_, why, _ := c.runCephCommand(args...)
			_, _ = io.WriteString(stdout, why)
		}
	case "ncn.ceph-osd":
		if args[0] != "purge" {
			ceph(append([]string{"osd"}, args...)...)
			break
		}
		for _, osd := range args[1:] {
			if _, ok := ceph("osd", "purge", osd, "--yes-i-really-mean-it"); !ok {
				break
			}
		}
	case "ncn.ceph-return":
		if _, ok := ceph("orch", "host", "add", args[0]); !ok {
			break
		}
		daemons := c.machines[args[0]].cephDaemons()
		if len(daemons) == 0 {
			return &exitError{65}
		}
		for _, daemon := range daemons {
			ceph("orch", "daemon", "redeploy", daemon)
		}
	case "ncn.ceph-monitoring":
		ceph("orch", "apply", "node-exporter")
		ceph("orch", "apply", "alertmanager")
	}
	return failed
}

// printCephStatus simulates ceph-look.sh.
func (c *Cluster) printCephStatus(node string, stdout io.Writer) {
	health := c.formatCephHealth()
	summary, _, _ := strings.Cut(health, "\n")
	fmt.Fprintln(stdout, "health "+summary)
	for line := range strings.Lines(health) {
		if strings.HasPrefix(line, "    host ") && strings.HasSuffix(line, " is down\n") {
			_, _ = io.WriteString(stdout, line)
		}
	}
	ids := c.osdsOf(node)
	list := strings.Trim(fmt.Sprint(ids), "[]")
	fmt.Fprintln(stdout, "osds "+list)
	_, _, monitor := c.monitorOKToStop(node)
	if _, _, status := c.osdsOKToStop(ids, list); monitor == 0 && status == 0 {
		fmt.Fprintln(stdout, "stoppable")
	}
	if strings.Contains(health, node) {
		fmt.Fprintln(stdout, "blamed")
	}
	if c.ceph.crashes > 0 {
		fmt.Fprintln(stdout, "crashed")
	}
	if c.ceph.noout[node] {
		fmt.Fprintln(stdout, "noout")
	}
	if len(ids) == 0 && !slices.Contains(c.monitorNodes(), node) || c.isCephRunning(node) {
		fmt.Fprintln(stdout, "up")
	}
}

// LogicalVolumes returns the output of `lvs --noheadings --separator ' ' --options lv_dm_path,lv_tags`.
func (m *Machine) LogicalVolumes() string {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	return m.logicalVolumes()
}

func (m *Machine) logicalVolumes() (out string) {
	var seen []string
	for _, d := range m.listDevices("") {
		if d.Type == "lvm" && !slices.Contains(seen, d.Name) {
			seen = append(seen, d.Name)
			out += "  " + d.Name + " " + d.Tags + "\n"
		}
	}
	return out
}

// removeOSDFiles simulates osds-forget.sh.
func (m *Machine) removeOSDFiles(fsid string, osds []string) {
	for _, osd := range osds {
		for _, name := range m.filesUnder("/var/lib/ceph/" + fsid + "/osd." + osd) {
			delete(m.files, name)
		}
	}
}

// addAuthorizedKey simulates authorize.sh.
func (m *Machine) addAuthorizedKey(key string) {
	const file = "/root/.ssh/authorized_keys"
	if old, _ := m.readFile(file); !strings.Contains(string(old), key+"\n") {
		m.putFile(file, string(old)+key+"\n", 0o600)
	}
}
