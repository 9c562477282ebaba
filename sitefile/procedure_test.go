package sitefile_test

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/ncn"
)

const systemPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// environmentRecorders write their variables to the files check, action and program.
const environmentRecorders = `
checks:
  - {name: check, host: controller, run: 'echo "$PATH ${HOME-unset} ${SSH_AUTH_SOCK-unset} ${SECRET-unset}" >check'}
actions:
  - name: action
    phase: drained
    applies: always
    host: controller
    run: echo "$PATH ${HOME-unset} ${SSH_AUTH_SOCK-unset} ${SECRET-unset}" >action
  - name: program
    phase: drained
    applies: always
    program:
      - /bin/sh
      - -c
      - |
        test -e program && done=true || done=false
        grep -q '"do":"run"' && echo "$PATH ${HOME-unset} ${SSH_AUTH_SOCK-unset} ${SECRET-unset}" >program
        echo "{\"done\": $done}"
`

func TestOnlyControllerScriptsGetTheOperatorsVariables(t *testing.T) {
	level.SkipIfQuick(t, "reboots a node of the lab in real time")
	tests := map[string]struct{ path, home, agent, want string }{
		"set": {"/opt/bin", "/home/alice", "/run/agent", "/opt/bin:" + systemPath + " /home/alice /run/agent unset\n"},
		// A leading colon would add the working directory to PATH.
		"empty": {want: systemPath + " unset unset unset\n"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			l := startLab(t, lab.Config{})
			t.Chdir(t.TempDir())
			t.Setenv("PATH", tt.path)
			t.Setenv("HOME", tt.home)
			t.Setenv("SSH_AUTH_SOCK", tt.agent)
			t.Setenv("SECRET", "s3cr3t")
			s := loadWith(t, l, environmentRecorders)

			err := ncn.Reboot(t.Context(), s.NCN.Host(worker))

			require.NoError(t, err)
			for file, want := range map[string]string{
				"check": tt.want, "action": tt.want, "program": systemPath + " unset unset unset\n",
			} {
				got, err := os.ReadFile(file)
				require.NoError(t, err)
				require.Equal(t, want, string(got), file)
			}
		})
	}
}
