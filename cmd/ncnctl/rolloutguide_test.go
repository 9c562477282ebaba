package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/internal/test/level"
)

// readRolloutGuide returns the commands of the rollout in docs/guides/csm.md, with the lab's names.
func readRolloutGuide(t *testing.T, release fakes.Release) []string {
	text, err := os.ReadFile("../../docs/guides/csm.md")
	require.NoError(t, err)
	_, section, _ := strings.Cut(string(text), "### Alongside HPE's rollout guide")
	section, _, _ = strings.Cut(section, "\n#")

	image, storage := release.NextImages()
	section = strings.NewReplacer("\\\n", "", "'", "", "eniac", "lab", "NAME", "management-23.11",
		"MASTER", image.Version, "WORKER", image.Version, "STORAGE", storage.Version).Replace(section)
	return regexp.MustCompile(`(?m)^(ncnctl|ssh) .*`).FindAllString(section, -1)
}

func TestRolloutGuideUpgradesEachNodeOnce(t *testing.T) {
	level.SkipIfQuick(t, "waits for nodes in real time")

	tests := map[string]struct {
		release      fakes.Release
		namesOwnNode bool
	}{
		"as written":                       {release: fakes.CSM16},
		"the first upgrade names ncn-m001": {release: fakes.CSM17, namesOwnNode: true},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			l := startLab(t, lab.Config{Release: tc.release, Secured: true, Masters: 3, Workers: 3, Storage: 3})
			commands := readRolloutGuide(t, tc.release)
			require.Len(t, commands, 4)
			first, second, move, resume := commands[0], commands[1], commands[2], commands[3]
			second += " --confirm lab:9"
			expectExit := func(want int, command string) string {
				t.Helper()
				code, stdout, stderr := runInLab(l, strings.Fields(command + " --quiet")[1:]...)
				require.Equal(t, want, code, "%s\n%s%s", command, stdout, stderr)
				return stderr
			}
			t.Setenv("LIFECYCLE_NODE", "ncn-m001")

			if tc.namesOwnNode {
				expectExit(exitPartial, strings.Replace(first, "upgrade", "upgrade ncn-m001", 1)+" --confirm lab:7")
				expectExit(exitLocked, second)
				expectExit(exitOK, "ncnctl cancel ncn-m001")
			} else {
				expectExit(exitOK, first+" --confirm lab:6")
			}
			require.Equal(t, 1, l.Cluster().Machine("ncn-w002").Generation(), "waits for the canary's check")

			require.Contains(t, expectExit(exitPartial, second), strings.TrimPrefix(move, "ncnctl"))
			expectExit(exitOK, move)
			require.Empty(t, l.Violations()) // the lab cannot read the moved journal

			node, resume, _ := strings.Cut(strings.TrimPrefix(resume, "ssh -t "), " ")
			t.Setenv("LIFECYCLE_NODE", node)
			movedDir := filepath.Join(filepath.Dir(l.SiteFile()), "there")
			require.NoError(t, copyNodeFiles(l.Cluster().Machine(node), "/var/lib/ncnctl/lab", movedDir))
			expectExit(exitOK, strings.Replace(resume, "/var/lib/ncnctl/lab", movedDir, 1))

			for _, n := range l.Nodes() {
				require.Equal(t, "2 disarmed", formatNodeState(n), n.Name)
			}
		})
	}
}
