package lab_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes/lab"
)

func TestCurlOfTheRecoveryGuideArmsAFault(t *testing.T) {
	if _, err := exec.LookPath("curl"); err != nil {
		t.Skip("curl is not installed")
	}

	guide, err := os.ReadFile("../../docs/troubleshooting.md")
	require.NoError(t, err)
	commands := regexp.MustCompile("(?s)\ncd /tmp/lab\n(.*?)\n```").FindSubmatch(guide)
	require.NotNil(t, commands)

	for name, isSecured := range map[string]bool{"default": false, "secured": true} {
		t.Run(name, func(t *testing.T) {
			l, _ := startLab(t, lab.Config{Secured: isSecured, Masters: 1, Workers: 2})
			cmd := exec.CommandContext(t.Context(), "sh", "-ec", string(commands[1]))
			cmd.Dir = filepath.Dir(l.SiteFile())

			out, err := cmd.CombinedOutput()

			require.NoError(t, err, "%s", out)
			require.Len(t, l.Cluster().UnfiredFaults(), 1)
		})
	}
}
