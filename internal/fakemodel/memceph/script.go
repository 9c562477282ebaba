package memceph

import (
	"fmt"
	"io"
	"slices"
	"strings"
)

// RunScript simulates ncn's scripts that call ceph, and returns their exit status.
func (c *Cluster) RunScript(name string, args []string, stdout, stderr io.Writer) (exitStatus int) {
	// ceph runs one command. The first failure determines the script's status and error output.
	ceph := func(args ...string) (string, bool) {
		out, errs, status := c.RunCommand(args...)
		if status != 0 && exitStatus == 0 {
			exitStatus = status
			_, _ = io.WriteString(stderr, errs)
		}
		return out, status == 0
	}

	switch name {
	case "ncn.ceph-status":
		c.printNodeStatus(args[0], stdout)
	case "ncn.ceph-noout":
		ceph("osd", args[0]+"-group", "noout", args[1])
	case "ncn.ceph-archive":
		ceph("crash", "archive-all")
	case "ncn.ceph-images", "csm.ceph-images":
		for _, option := range containerImageOptionNames() {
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
	case "ncn.ceph-starts":
		fmt.Fprintf(stdout, "osds %s\n%s", strings.Trim(fmt.Sprint(c.OSDsOf(args[0])), "[]"), c.formatOSDDump())
	case "ncn.ceph-groups":
		_, _ = io.WriteString(stdout, c.formatGroups()+groupSums)
	case "ncn.ceph-empty":
		_, why, status := c.RunCommand(append([]string{"osd", "safe-to-destroy"}, args...)...)
		if status == 0 {
			fmt.Fprintln(stdout, "empty")
		} else {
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
		daemons := c.hosts.Daemons(args[0])
		if len(daemons) == 0 {
			return 65
		}
		for _, daemon := range daemons {
			ceph("orch", "daemon", "redeploy", daemon)
		}
	case "csm.ceph-monitoring":
		ceph("orch", "apply", "node-exporter")
		ceph("orch", "apply", "alertmanager")
	}
	return exitStatus
}

// printNodeStatus simulates ceph-status.sh.
func (c *Cluster) printNodeStatus(node string, stdout io.Writer) {
	health := c.formatHealth()
	summary, _, _ := strings.Cut(health, "\n")
	fmt.Fprintln(stdout, "health "+summary)
	for line := range strings.Lines(health) {
		if strings.HasPrefix(line, "    host ") && strings.HasSuffix(line, " is down\n") {
			_, _ = io.WriteString(stdout, line)
		}
	}

	ids := c.OSDsOf(node)
	list := strings.Trim(fmt.Sprint(ids), "[]")
	fmt.Fprintln(stdout, "osds "+list)
	_, _, monitor := c.monitorOKToStop(node)
	if _, _, status := c.osdsOKToStop(ids, list); monitor == 0 && status == 0 {
		fmt.Fprintln(stdout, "stoppable")
	}

	if strings.Contains(health, node) {
		fmt.Fprintln(stdout, "blamed")
	}
	if c.crashes > 0 {
		fmt.Fprintln(stdout, "crashed")
	}
	if c.noout[node] {
		fmt.Fprintln(stdout, "noout")
	}
	hasNoDaemons := len(ids) == 0 && !slices.Contains(c.monitorNodes(), node)
	if hasNoDaemons || c.AreDaemonsRunning(node) {
		fmt.Fprintln(stdout, "up")
	}
}
