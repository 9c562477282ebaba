package fakes

import (
	"fmt"
	"io"
	"slices"
	"strings"
)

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
	case "ncn.ceph-status":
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

// printCephStatus simulates ceph-status.sh.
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

// removeOSDFiles simulates osds-remove-files.sh.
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
