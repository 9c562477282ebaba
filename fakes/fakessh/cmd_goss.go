package fakessh

import (
	"io"
	"path"
	"strings"

	"mvdan.cc/sh/v3/interp"

	"github.com/ncnkit/lifecycle"
)

// gossBase is the directory of the goss tests on a CSM node.
const gossBase = "/opt/cray/tests/install/ncn"

// runGoss simulates `goss -g FILE --vars=FILE validate --format json` (v0.4.10) for the node's
// suites. The environment must have GOSS_BASE, and SW_ADMIN_PASSWORD if a test needs it. The exit
// status is 1 if tests fail or a file cannot be read.
func runGoss(inv *invocation) int {
	const varsFlag = "--vars=" + gossBase + "/vars/variables-ncn.yaml"
	if len(inv.args) != 6 || !inv.argsEqual("-g", inv.args[1], varsFlag, "validate", "--format", "json") {
		return inv.failUnsupportedArgs()
	}

	env := interp.HandlerCtx(inv.ctx).Env
	if env.Get("GOSS_BASE").String() != gossBase {
		return inv.failWithMessage(1, "fakessh wants GOSS_BASE in the environment, as the suites do")
	}
	password := ""
	if v := env.Get("SW_ADMIN_PASSWORD"); v.Exported {
		password = v.String()
	}

	file := inv.absPath(inv.args[1])
	suite, yaml := strings.CutSuffix(path.Base(file), ".yaml")
	text, status, ok := inv.sh.system.RunGoss(suite, lifecycle.NewSecret(password))
	if !ok || !yaml || path.Dir(file) != gossBase+"/suites" {
		inv.printf("Error: file error: open %s: no such file or directory\n", file)
		return 1
	}
	_, _ = inv.out.Write(text)
	return status
}

// runRpm simulates `rpm --force -Uvh FILE` and `rpm -q --queryformat '%{NEVRA} ' NAME` (4.14). The
// format may end with a newline instead of the space.
func runRpm(inv *invocation) int {
	switch {
	case len(inv.args) == 4 && inv.argsStartWith("-q", "--queryformat") && strings.HasPrefix(inv.args[2], "%{NEVRA}"):
		nevra, ok := inv.sh.machine.InstalledPackage(inv.args[3])
		if !ok {
			inv.printf("package %s is not installed\n", inv.args[3])
			return 1
		}
		inv.printf("%s%s", nevra, strings.ReplaceAll(strings.TrimPrefix(inv.args[2], "%{NEVRA}"), `\n`, "\n"))
		return 0

	case len(inv.args) == 3 && inv.argsStartWith("--force", "-Uvh"):
		data, err := inv.sh.machine.ReadFile(inv.absPath(inv.args[2]))
		if err == nil {
			err = inv.sh.system.InstallPackage(data)
		}
		if err != nil {
			_, _ = io.WriteString(inv.err, "error: "+err.Error()+"\n")
			return 1
		}
		return 0
	}
	return inv.failUnsupportedArgs()
}
