package cmdinstall_test

import (
	"context"
	"os"
	"testing"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/cmdinstall"
	"github.com/ncnkit/lifecycle/ncn/installertest"
)

func TestConformance(t *testing.T) {
	newInstaller := func(dir string) ncn.Installer {
		inDir := func(script string) []string { return sh(`cd "$0" || exit; `+script, dir) }
		return cmdinstall.New(cmdinstall.Config{
			Arm:    inDir(`echo "$ORDER_ID" >"$NODE"; : >"$NODE.failure"; : >"$NODE.armed"`),
			Disarm: inDir(`rm -f "$NODE.armed"`),
			Status: inDir(`test -s "$NODE" || exec echo disarmed
				read -r order <"$NODE"; read -r failure <"$NODE.failure"
				test -e "$NODE.armed" && armed=true || armed=false
				printf '{"armed": %s, "order": "%s", "failure": "%s"}' "$armed" "$order" "$failure"`),
		})
	}

	dir := t.TempDir()
	installertest.Run(t, installertest.Harness{
		Installer: newInstaller(dir), Unreachable: newInstaller(dir + "/missing"),
		Order: newOrder(), Other: lifecycle.Node{Name: "n2"}, Timeout: time.Minute,
		Boot: func(context.Context) error { return nil },
		Fail: func(context.Context) error { return os.WriteFile(dir+"/n1.failure", []byte("no space\n"), 0o600) },
	})
}
