package netboot

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/ncn"
)

// anacondaKickstart is where Anaconda's initrd leaves the kickstart (dracut/anaconda-lib.sh).
const anacondaKickstart = "run/install/ks.cfg"

func TestGuardErasesNothingIfTheKickstartParserObjects(t *testing.T) {
	for _, python := range []string{"bin/python3", "usr/libexec/platform-python"} {
		t.Run(python, func(t *testing.T) {
			withMachine(t, plainDisks, func(m *machine) {
				m.writeFile(anacondaKickstart, "langg en_US\n")
				m.writeFile(python, "#!/bin/sh\nprintf 'On line 1:\\n\\nUnknown command: *\\n'; exit 1\n")

				m.wantEnd(rebooted, "begin")

				require.Contains(t, m.wantStage(ncn.InstallRefused).Reason,
					"correct its template: On line 1: Unknown command: *")
			})
		})
	}
}

func TestGuardAdmitsAnAnacondaWithoutPython3(t *testing.T) {
	withMachine(t, plainDisks, func(m *machine) {
		m.writeFile(anacondaKickstart, "lang en_US\n")

		m.wantPlainDisksErased()
	})
}

// LIFECYCLE_PYKICKSTART is a PYTHONPATH with pykickstart, for example a checkout of its branch for
// RHEL 8 or later.
func TestKickstartIsParsedBeforeAnythingIsErased(t *testing.T) {
	modules := os.Getenv("LIFECYCLE_PYKICKSTART")
	if modules == "" {
		t.Skip("the real parser is NOT checked; set LIFECYCLE_PYKICKSTART")
	}
	python, err := exec.Command("python3", "-c", "import sys; print(sys.executable, end='')").Output()
	require.NoError(t, err)
	wrapper := fmt.Sprintf("#!/bin/sh\nPYTHONPATH='%s:.' exec '%s' \"$@\"\n", modules, python)

	tests := map[string]struct{ add, problem string }{
		"as shipped":         {},
		"an add-on":          {add: "%addon com_redhat_kdump --disable\n%end"},
		"Anaconda's section": {add: "%anaconda\npwpolicy root --minlen=6\n%end"},
		"includes":           {add: "%include broken.ks\n%post\n%include /missing\n%end"},
		"only in RHEL":       {add: "syspurpose --role=server"},
		"not ASCII":          {add: "user --name=z --gecos=Zoë"},

		"unknown command": {add: "zoë", problem: "Unknown command: zoë"},
		"unknown option":  {add: "firewall --of", problem: "--of"},
		"missing value":   {add: "network --bootproto", problem: "line 10"},
		"open quote":      {add: "user --name='z", problem: "No closing quotation"},
		"open section":    {add: "%post", problem: "does not end with %end"},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			withMachine(t, plainDisks, func(m *machine) {
				m.writeFile("bin/python3", wrapper)
				m.writeFile("pyanaconda/core/kickstart.py", "from pykickstart.version import RHEL8 as VERSION\n")
				m.writeFile("broken.ks", "unknown\n")
				m.writeFile(anacondaKickstart, strings.Replace(m.render("el.ks"), "\nlang ", "\n"+tt.add+"\nlang ", 1))

				if tt.problem == "" {
					m.wantPlainDisksErased()
					return
				}
				m.wantEnd(rebooted, "begin")
				require.Contains(t, m.wantStage(ncn.InstallRefused).Reason, tt.problem)
			})
		})
	}
}
