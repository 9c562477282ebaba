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
func runGoss(c *invocation) int {
	if len(c.args) != 6 || !c.argsEqual("-g", c.args[1], "--vars="+gossBase+"/vars/variables-ncn.yaml", "validate",
		"--format", "json") {
		return c.failUnsupportedArgs()
	}
	env := interp.HandlerCtx(c.ctx).Env
	if env.Get("GOSS_BASE").String() != gossBase {
		return c.failWithMessage(1, "fakessh wants GOSS_BASE in the environment, as the suites do")
	}
	password := ""
	if v := env.Get("SW_ADMIN_PASSWORD"); v.Exported {
		password = v.String()
	}
	file := c.absPath(c.args[1])
	suite, yaml := strings.CutSuffix(path.Base(file), ".yaml")
	text, status, ok := c.sh.system.RunGoss(suite, lifecycle.NewSecret(password))
	if !ok || !yaml || path.Dir(file) != gossBase+"/suites" {
		c.printf("Error: file error: open %s: no such file or directory\n", file)
		return 1
	}
	_, _ = c.out.Write(text)
	return status
}

// runRpm simulates `rpm --force -Uvh FILE` and `rpm -q --queryformat '%{NEVRA} ' NAME` (4.14). The
// format may end with a newline instead of the space.
func runRpm(c *invocation) int {
	switch {
	case len(c.args) == 4 && c.args[0] == "-q" && c.args[1] == "--queryformat" &&
		strings.HasPrefix(c.args[2], "%{NEVRA}"):
		nevra, ok := c.sh.m.InstalledPackage(c.args[3])
		if !ok {
			c.printf("package %s is not installed\n", c.args[3])
			return 1
		}
		c.printf("%s%s", nevra, strings.ReplaceAll(strings.TrimPrefix(c.args[2], "%{NEVRA}"), `\n`, "\n"))
		return 0
	case len(c.args) == 3 && c.argsEqual("--force", "-Uvh", c.args[2]):
		data, err := c.sh.m.ReadFile(c.absPath(c.args[2]))
		if err == nil {
			err = c.sh.system.InstallPackage(data)
		}
		if err != nil {
			_, _ = io.WriteString(c.err, "error: "+err.Error()+"\n")
			return 1
		}
		return 0
	}
	return c.failUnsupportedArgs()
}
