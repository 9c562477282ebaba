package machine

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// A host that a health check blames may be rebooted to repair it, but a reboot clears no crash
// report. The texts are those of Ceph's manager module "crash".
func TestCephStatusScriptBlamesNoHostForACrashReport(t *testing.T) {
	const crash = "[WRN] RECENT_CRASH: 1 daemons have recently crashed\n" +
		"    osd.1 crashed on host storage1 at 2026-03-01T02:00:00.000000Z\n"
	const moduleCrash = "[WRN] RECENT_MGR_MODULE_CRASH: 1 mgr modules have recently crashed\n" +
		"    mgr module nfs crashed in daemon mgr.storage1 on host storage1 at 2026-03-01T02:00:00.000000Z\n"
	const osdDown = "[WRN] OSD_DOWN: 1 osds down\n    osd.1 (root=default,host=storage1) is down\n"
	tests := map[string]struct {
		detail string
		want   []string
	}{
		"a daemon has crashed":         {crash, []string{"crashed"}},
		"a manager module has crashed": {moduleCrash, []string{"crashed"}},
		"the daemon is still down":     {osdDown + crash, []string{"blamed", "crashed"}},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			ceph := "#!/bin/sh\ncase $2 in\ndetail) printf %s 'HEALTH_WARN\n" + tt.detail + "' ;;\n" +
				"ls-tree) echo 1 ;;\nok-to-stop) exit 1 ;;\nesac\n"
			require.NoError(t, os.Mkdir(filepath.Join(root, "bin"), 0o700))
			require.NoError(t, os.WriteFile(filepath.Join(root, "bin/ceph"), []byte(ceph), 0o700))

			output := runScriptUnderRoot(t, root, "ncn.ceph-status", "storage1\n")

			_, words, _ := strings.Cut(output, "osds 1\n")
			require.Equal(t, tt.want, strings.Fields(words))
		})
	}
}
