package fakessh

import (
	"bytes"
	"strings"

	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
)

// runPdsh simulates `pdsh -R ssh -f N -t N -u N -w HOST,... COMMAND` for iSCSI clients, one after
// the other. Like pdsh without -S, it succeeds although hosts fail.
func runPdsh(inv *invocation) int {
	options := []string{"-R", "-f", "-t", "-u", "-w"}
	if len(inv.args) != 2*len(options)+1 || inv.args[1] != "ssh" {
		return inv.failUnsupportedArgs()
	}
	for i, option := range options {
		if inv.args[2*i] != option {
			return inv.failUnsupportedArgs()
		}
	}
	hosts, text := inv.args[len(inv.args)-2], inv.args[len(inv.args)-1]
	if strings.Contains(text, "%") { // pdsh replaces %h and the like
		return inv.failUnsupportedArgs()
	}

	for host := range strings.SplitSeq(hosts, ",") {
		m, failure := fakeaccess.ClusterOf(inv.sh.server.cfg.Cluster).ConnectToClient(host)
		stdout, stderr := new(bytes.Buffer), bytes.NewBufferString(failure)
		if m != nil {
			sh := inv.sh.server.newShell(inv.sh.boot, m)
			sh.runProgram(program{name: "bash", text: text}, streams{out: stdout, err: stderr})
			sh.unregisterProcess()
		}

		for _, line := range splitLines(stdout.Bytes()) {
			inv.printf("%s: %s\n", host, line)
		}
		for _, line := range splitLines(stderr.Bytes()) {
			_, _ = inv.err.Write([]byte(host + ": " + line + "\n"))
		}
	}
	return 0
}
