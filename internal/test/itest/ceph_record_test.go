package itest_test

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var recordCeph = flag.String("ceph.record", "",
	"directory to which the responses of a real Ceph are written, for the fake one")

// cephSession lists the ceph commands to record. A line that begins with # changes the cluster.
const cephSession = `
health
health detail
osd ls-tree ncn-s001
osd ls-tree ncn-s009
osd ok-to-stop 0 1
osd ok-to-stop 0 2
mon ok-to-stop ncn-s001
mon ok-to-stop ncn-s004
osd dump
osd df tree --format json
osd pool ls detail --format json
fsid
cephadm get-pub-key
orch host add ncn-s001
orch ps ncn-s001 --refresh
orch ps ncn-s009
orch daemon redeploy osd.0
orch daemon redeploy osd.77
orch apply node-exporter
orch apply alertmanager
osd set-group noout ncn-s003
osd set-group noout ncn-s009
health detail
osd unset-group noout ncn-s003
# down ncn-s003
health
health detail
osd ok-to-stop 0 1
osd ok-to-stop 4 5
mon ok-to-stop ncn-s001
mon ok-to-stop ncn-s003
osd dump
# up ncn-s003
osd safe-to-destroy 0 1
osd out 0 1
osd out 0 1
# moved
osd safe-to-destroy 0 1
health
osd dump
osd purge 0 --yes-i-really-mean-it
osd in 0 1
osd in 0 1
osd purge 9 --yes-i-really-mean-it
osd safe-to-destroy 0 1
osd out 0 1
# moved
# down ncn-s001
health detail
osd safe-to-destroy 0 1
osd purge 0 --yes-i-really-mean-it
osd purge 1 --yes-i-really-mean-it
osd ls-tree ncn-s001
osd set-group noout ncn-s001
osd unset-group noout ncn-s001
osd dump
osd df tree --format json
`

// deadHostSession replaces the OSDs of a dead host in a cluster of three.
const deadHostSession = `
# write
# down ncn-s003
# undersized
pg dump pgs_brief --format json
pg dump sum --format json
osd df tree --format json
osd ok-to-stop 4 5
osd safe-to-destroy 4 5
osd out 4 5
# undersized
pg dump pgs_brief --format json
osd safe-to-destroy 4 5
osd in 4 5
osd set-group noout ncn-s003
osd purge 4 --yes-i-really-mean-it
osd purge 5 --yes-i-really-mean-it
# undersized
pg dump pgs_brief --format json
osd ls-tree ncn-s003
osd unset-group noout ncn-s003
# renew ncn-s003
pg dump pgs_brief --format json
health
`

// TestRecordCeph records the responses that the tests of package fakes compare their Ceph with.
func TestRecordCeph(t *testing.T) {
	if *recordCeph == "" {
		t.Skip("recordings are made by hand, with -ceph.record")
	}

	t.Run("four", func(t *testing.T) { recordCephSession(t, startCeph(t, 4), cephSession, "ceph.txt") })
	t.Run("three", func(t *testing.T) { recordCephSession(t, startCeph(t, 3), deadHostSession, "ceph-dead-host.txt") })
}

func recordCephSession(t *testing.T, l *cephLab, session, file string) {
	var record strings.Builder
	for line := range strings.Lines(strings.TrimPrefix(session, "\n")) {
		line = strings.TrimSpace(line)
		words := strings.Fields(line)
		if words[0] == "#" {
			fmt.Fprintln(&record, line)
			l.applyDirective(words[1], words[2:])
			continue
		}

		out, errs, status := l.runCeph(words...)
		fmt.Fprintf(&record, "$ ceph %s\n%s", line, out)
		if out != "" && !strings.HasSuffix(out, "\n") {
			fmt.Fprintln(&record)
		}
		for text := range strings.Lines(errs) {
			fmt.Fprintf(&record, "stderr: %s\n", strings.TrimSuffix(text, "\n"))
		}
		fmt.Fprintf(&record, "exit %d\n", status)
	}

	require.NoError(t, os.WriteFile(filepath.Join(*recordCeph, file), []byte(record.String()), 0o644))
}

// applyDirective executes a session line that begins with #.
func (l *cephLab) applyDirective(name string, args []string) {
	switch name {
	case "down":
		l.takeHostDown(hostNumber(args[0]))
	case "up":
		l.bringHostUp(hostNumber(args[0]))
	case "write":
		l.runCommand("rados", "-p", "data", "bench", "2", "write", "-b", "4096", "--max-objects", "200", "--no-cleanup")
	case "undersized":
		waitForCeph(l.t, "all placement groups to lack a copy", func() bool {
			groups := l.mustRunCeph("pg", "dump", "pgs_brief", "--format", "json")
			return strings.Count(groups, `"active+undersized`) == strings.Count(groups, `"pgid"`)
		})
	case "renew":
		l.startMonitor(hostNumber(args[0]))
		l.makeOSDs(hostNumber(args[0]))
		l.waitHealthy()
	case "moved":
		waitForCeph(l.t, "the data to move", func() bool {
			_, _, status := l.runCeph("osd", "safe-to-destroy", "0", "1")
			return status == 0
		})
		l.waitHealthy()
	}
}
