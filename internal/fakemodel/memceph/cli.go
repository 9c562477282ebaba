package memceph

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle/internal/fakemodel/disks"
)

// formatHealth returns the output of `ceph health detail`.
func (c *Cluster) formatHealth() string {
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
	for rank, node := range c.hosts.StorageNodes() {
		if c.noout[node] {
			flags = append(flags, "host "+node+" has flags noout")
		}
		if c.AreDaemonsRunning(node) {
			continue
		}
		if rank < monitors {
			missing = append(missing,
				fmt.Sprintf("mon.%s (rank %d) addr v2:10.252.1.%d:3300/0 is down (out of quorum)", node, rank, rank+1))
		}
		before := len(osds)
		for _, id := range c.OSDsOf(node) {
			if !c.osds[id].out {
				osds = append(osds, fmt.Sprintf("osd.%d (root=default,host=%s) is down", id, node))
			}
		}
		if n := len(osds) - before; n > 0 {
			hosts = append(hosts, fmt.Sprintf("host %s (root=default) (%d osds) is down", node, n))
		}
	}
	if len(missing) > 0 {
		warn("MON_DOWN", fmt.Sprintf("%d/%d mons down, quorum %s", len(missing), monitors, strings.Join(quorum, ",")),
			missing...)
	}
	if len(osds) > 0 {
		warn("OSD_DOWN", fmt.Sprintf("%d osds down", len(osds)), osds...)
	}
	if len(flags) > 0 {
		warn("OSD_FLAGS", fmt.Sprintf(
			"%d OSDs or CRUSH {nodes, device-classes} have {NOUP,NODOWN,NOIN,NOOUT} flags set", len(flags)), flags...)
	}
	if len(hosts) > 0 {
		plural := "s"
		if len(hosts) == 1 {
			plural = ""
		}
		warn("OSD_HOST_DOWN", fmt.Sprintf("%d host%s (%d osds) down", len(hosts), plural, len(osds)), hosts...)
	}
	if c.isBackfillPending() && c.countUndersizedGroups() > 0 {
		warn("PG_DEGRADED", fmt.Sprintf("Degraded data redundancy: %d pgs undersized", c.countUndersizedGroups()))
	}
	if c.crashes > 0 {
		warn("RECENT_CRASH", fmt.Sprintf("%d daemons have recently crashed", c.crashes))
	}
	if len(warnings) == 0 {
		return "HEALTH_OK\n"
	}
	return "HEALTH_WARN " + strings.Join(warnings, "; ") + "\n" + detail
}

// RunCommand simulates the commands of Ceph 16 that ncn uses. fakes/testdata/ceph*.txt have the
// responses of a real cluster.
func (c *Cluster) RunCommand(args ...string) (stdout, stderr string, status int) {
	if len(args) == 0 {
		return "", "ceph: no command is given\n", 1
	}
	line, last := strings.Join(args, " "), args[len(args)-1]
	known := slices.Contains(c.hosts.StorageNodes(), last)
	begins := func(prefix string) bool { return strings.HasPrefix(line, prefix) }
	switch {
	case line == "fsid":
		return FSID + "\n", "", 0
	case line == "health":
		summary, _, _ := strings.Cut(c.formatHealth(), "\n")
		return summary + "\n", "", 0
	case line == "health detail":
		return c.formatHealth(), "", 0
	case begins("mon ok-to-stop "):
		return c.monitorOKToStop(last)
	case begins("osd set-group noout "), begins("osd unset-group noout "):
		if !known {
			return "", fmt.Sprintf("Error EINVAL: unable to parse osd id or crush node or device class: %q. \n",
				last), 22
		}
		if c.noout == nil {
			c.noout = map[string]bool{}
		}
		c.noout[last] = args[1] == "set-group"
		return "", "", 0
	case begins("osd ls-tree "):
		if !known {
			return "", fmt.Sprintf("Error ENOENT: %q does not exist\n", last), 2
		}
		for _, id := range c.OSDsOf(last) {
			stdout += fmt.Sprintln(id)
		}
		return stdout, "", 0
	case line == "osd dump":
		return c.formatOSDDump(), "", 0
	case line == "osd df tree --format json":
		return c.formatOSDTree(), "", 0
	case line == "osd pool ls detail --format json":
		return fmt.Sprintf("\n[{\"pool_id\":2,\"pool_name\":\"data\",\"size\":%d}]", cephCopies), "", 0
	case line == "pg dump pgs_brief --format json":
		return c.formatGroups(), "dumped pgs_brief\n", 0
	case line == "pg dump sum --format json":
		return groupSums, "dumped sum\n", 0
	case begins("osd "):
		return c.runOSDCommand(args[1], args[2:])
	case line == "cephadm get-pub-key":
		return cephKey + "\n", "", 0
	case line == "crash archive-all":
		c.crashes = 0
		return "", "", 0
	case begins("config "):
		return c.runConfigCommand(args[1:])
	case begins("orch "):
		return c.runOrchCommand(args[1:])
	}
	return "", "no valid command found\nError EINVAL: invalid command\n", 22
}

func (c *Cluster) monitorOKToStop(node string) (stdout, stderr string, status int) {
	quorum, all := c.monitorQuorum()
	left := slices.DeleteFunc(quorum, func(n string) bool { return n == node })
	if 2*len(left) <= all {
		return "", fmt.Sprintf("Error EBUSY: not enough monitors would be available (%s) after stopping mons [%s]\n",
			strings.Join(left, ","), node), 16
	}
	return "", fmt.Sprintf("quorum should be preserved (%s) after stopping [%s]\n", strings.Join(left, ","), node), 0
}

func (c *Cluster) formatOSDDump() string {
	out := fmt.Sprintf("epoch %d\nfsid %s\n", c.epoch, FSID)
	for _, id := range slices.Sorted(maps.Keys(c.osds)) {
		osd, state, use := c.osds[id], "up  ", "in  weight 1"
		if !c.AreDaemonsRunning(osd.node) {
			state = "down"
		}
		if osd.out {
			use = "out weight 0"
		}
		out += fmt.Sprintf("osd.%d %s %s up_from %d up_thru %[4]d\n", id, state, use, osd.upFrom)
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
	for i, node := range c.hosts.StorageNodes() {
		nodes = append(nodes, item{ID: -2 - i, Name: node, Type: "host", Weight: -1, Children: c.OSDsOf(node)})
		for _, id := range c.OSDsOf(node) {
			osd := item{ID: id, Name: fmt.Sprintf("osd.%d", id), Type: "osd", Status: "up"}
			if !c.AreDaemonsRunning(node) {
				osd.Status = "down"
			}
			if !c.osds[id].out {
				osd.Weight, osd.Size, osd.Used = 1, disks.OSDDiskSize>>10, disks.OSDDiskSize>>12
			}
			nodes = append(nodes, osd)
		}
	}
	out, _ := json.Marshal(map[string]any{"nodes": nodes})
	return "\n" + string(out) + "\n"
}

// runOSDCommand simulates `ceph osd` commands with OSD numbers.
func (c *Cluster) runOSDCommand(verb string, args []string) (stdout, stderr string, status int) {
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
			switch osd := c.osds[id]; {
			case osd == nil || osd.moved:
			case !c.AreDaemonsRunning(osd.node):
				return "", fmt.Sprintf("Error EAGAIN: OSD(s) %s have no reported stats, and not all PGs are "+
					"active+clean; we cannot draw any conclusions. \n", list), 11
			default:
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
		osd := c.osds[ids[0]]
		switch {
		case osd == nil:
			return "", fmt.Sprintf("osd.%d does not exist\n", ids[0]), 0
		case c.AreDaemonsRunning(osd.node):
			return "", fmt.Sprintf("Error EBUSY: osd.%d is not `down`.\n", ids[0]), 16
		case !osd.moved: // --yes-i-really-mean-it overrides safe-to-destroy
			c.lost++
		}
		delete(c.osds, ids[0])
		return "", fmt.Sprintf("purged osd.%d\n", ids[0]), 0
	}
	return "", "Error EINVAL: invalid command\n", 22
}

// markOSDInOrOut simulates `ceph osd in` and `ceph osd out`. The data of an OSD that is out move to
// other nodes, if enough other nodes have OSDs.
func (c *Cluster) markOSDInOrOut(id int, verb string) string {
	osd := c.osds[id]
	switch {
	case osd == nil:
		return fmt.Sprintf("osd.%d does not exist. ", id)
	case osd.out == (verb == "out"):
		return fmt.Sprintf("osd.%d is already %s. ", id, verb)
	}
	osd.out, osd.moved = verb == "out", false
	c.clock.ScheduleAfter(c.moveTime, func() {
		osd.moved = osd.out && c.countHostsInService() >= cephCopies
	})
	return fmt.Sprintf("marked %s osd.%d. ", verb, id)
}

// osdsOKToStop simulates `ceph osd ok-to-stop`: the OSDs of at most one node may be missing.
func (c *Cluster) osdsOKToStop(ids []int, list string) (stdout, stderr string, status int) {
	missing, more := map[string]bool{}, false
	for id, osd := range c.osds {
		if osd.moved {
			continue
		}
		if stops := slices.Contains(ids, id); stops || !c.AreDaemonsRunning(osd.node) {
			missing[osd.node] = true
			more = more || stops && c.AreDaemonsRunning(osd.node)
		}
	}
	ok := !more || len(missing) < 2
	stdout = fmt.Sprintf("{\"ok_to_stop\":%v,\"osds\":[%s],\"num_ok_pgs\":14}\n", ok, list)
	if !ok {
		return stdout, "Error EBUSY: unsafe to stop osd(s) at this time (5 PGs are or would become offline)\n", 16
	}
	return stdout, "", 0
}

// runOrchCommand simulates `ceph orch` commands.
func (c *Cluster) runOrchCommand(args []string) (stdout, stderr string, status int) {
	line := strings.Join(args, " ")
	last := args[len(args)-1]
	switch {
	case strings.HasPrefix(line, "apply "):
		if !slices.Contains(c.services, last) {
			c.services = append(c.services, last)
		}
		return "Scheduled " + last + " update...\n", "", 0
	case strings.HasPrefix(line, "host add ") && c.hosts.Exists(last):
		if !c.hosts.AcceptsKey(last, cephKey) {
			return "", "Error EINVAL: Failed to connect to " + last + "\n", 22
		}
		c.hosts.CreateOSDs(last)
		return "Added host '" + last + "' with addr '10.252.1.1'\n", "", 0
	case strings.HasPrefix(line, "ps "):
		var daemons []string
		if c.hosts.Exists(args[1]) {
			daemons = c.hosts.Daemons(args[1])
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
		for _, node := range c.hosts.StorageNodes() {
			if c.hosts.IsUp(node) && slices.Contains(c.hosts.Daemons(node), last) {
				c.SetDaemonsRunning(node, true)
				return fmt.Sprintf("Scheduled to redeploy %s on host '%s'\n", last, node), "", 0
			}
		}
		return "", "Error EINVAL: Unable to find " + last + " daemon(s)\n", 22
	}
	return "", "Error EINVAL: invalid command\n", 22
}

// containerImageOptionNames are the options of Ceph that name container images.
func containerImageOptionNames() []string {
	const prefix = "mgr/cephadm/container_image_"
	return []string{
		"container_image", prefix + "prometheus", prefix + "node_exporter", prefix + "alertmanager", prefix + "grafana",
	}
}

// runConfigCommand simulates `ceph config get WHO OPTION` and `set WHO OPTION VALUE` for images. By
// default, the images are in Nexus (docs-csm, storage.add-node-to-ceph.yaml).
func (c *Cluster) runConfigCommand(args []string) (stdout, stderr string, status int) {
	switch {
	case len(args) == 3 && args[0] == "get":
		_, daemon, _ := strings.Cut(args[2], "container_image_")
		inNexus := "registry.local/artifactory.algol60.net/csm-docker/stable/quay.io/ceph/" + cmp.Or(daemon,
			"ceph") + ":v1"
		return cmp.Or(c.config[args[2]], inNexus) + "\n", "", 0
	case len(args) == 4 && args[0] == "set":
		if c.config == nil {
			c.config = map[string]string{}
		}
		c.config[args[2]] = args[3]
		return "", "", 0
	}
	return "", "Error EINVAL: invalid command\n", 22
}

// IsHealthy reports whether Ceph has no warning.
func (c *Cluster) IsHealthy() bool { return c.formatHealth() == "HEALTH_OK\n" }
