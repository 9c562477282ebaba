package fakessh

import (
	"bytes"
	"strings"

	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
)

// runPdsh simulates `pdsh -R ssh -f N -t N -u N -w HOST,... COMMAND` for iSCSI clients, one after
// the other. Like pdsh without -S, it succeeds although hosts fail.
func runPdsh(c *invocation) int {
	options := []string{"-R", "-f", "-t", "-u", "-w"}
	if len(c.args) != 2*len(options)+1 || c.args[1] != "ssh" {
		return c.failUnsupportedArgs()
	}
	for i, option := range options {
		if c.args[2*i] != option {
			return c.failUnsupportedArgs()
		}
	}
	hosts, text := c.args[len(c.args)-2], c.args[len(c.args)-1]
	if strings.Contains(text, "%") { // pdsh replaces %h and the like
		return c.failUnsupportedArgs()
	}
	for host := range strings.SplitSeq(hosts, ",") {
		m, failure := fakeaccess.ClusterOf(c.sh.s.cfg.Cluster).ConnectToClient(host)
		stdout, stderr := new(bytes.Buffer), bytes.NewBufferString(failure)
		if m != nil {
			sh := c.sh.s.newShell(c.sh.boot, m)
			sh.runProgram(program{name: "bash", text: text}, streams{out: stdout, err: stderr})
			sh.unregisterProcess()
		}
		for _, line := range splitLines(stdout.Bytes()) {
			c.printf("%s: %s\n", host, line)
		}
		for _, line := range splitLines(stderr.Bytes()) {
			_, _ = c.err.Write([]byte(host + ": " + line + "\n"))
		}
	}
	return 0
}
