package checks_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

func switchPassword(password string) lifecycle.Credentials {
	return lifecycle.StaticCredentials{csm.SwitchAdmin: {Password: lifecycle.NewSecret(password)}}
}

// recordingRunner records the commands that are sent to nodes.
type recordingRunner struct {
	lifecycle.Runner
	commands *strings.Builder
	output   string // replaces the output of goss
	fails    bool
}

func (r recordingRunner) Run(
	ctx context.Context, node lifecycle.Node, cmd lifecycle.Command,
) (lifecycle.Result, error) {
	if cmd.Name != "csm.validate" {
		return r.Runner.Run(ctx, node, cmd)
	}

	fmt.Fprintln(r.commands, cmd.Name, cmd.Script, cmd.Args)
	switch {
	case r.fails:
		return lifecycle.Result{}, lifecycle.Wrap(lifecycle.Internal.Errorf("%w",
			&lifecycle.ExitError{Command: cmd.Name, Status: 2, Stderr: r.output}), node.Name)
	case r.output != "":
		_, err := io.WriteString(cmd.Stdout, r.output)
		return lifecycle.Result{Stderr: []byte(r.output)}, err
	}

	stdin, _ := io.ReadAll(cmd.Stdin)
	cmd.Stdin = strings.NewReader(string(stdin))
	return r.Runner.Run(ctx, node, cmd)
}

// The switch password reaches the test that needs it, but no argument, report or error (I13).
func TestValidateKeepsTheSwitchPasswordSecret(t *testing.T) {
	const password = `can"ary pass`
	rig.Run(t, fakes.Layout{Workers: 1}, func(t *testing.T, f *rig.Fixture) {
		f.RegisterSecret(password)
		fakeaccess.ClusterOf(f.Cluster).RequireSwitchPassword(lifecycle.NewSecret(password))
		var commands strings.Builder
		f.Site.Exec = recordingRunner{Runner: f.Site.Exec, commands: &commands}
		once := ncn.Spec{Validate: &ncn.ValidateArgs{Suites: []string{"ncn-upgrade-tests-worker"}, Once: true}}

		report, err := validateWithReport(t.Context(), f.Site.Host("ncn-w001"), once)
		require.ErrorIs(t, err, lifecycle.Timeout, "without it that test fails")
		require.Len(t, report.Failed(), 1)
		require.Equal(t, "ncn-upgrade-tests-worker: bgp-neighbor", report.Failed()[0].Title)

		f.Site.Credentials = switchPassword(password)
		_, err = validateWithReport(t.Context(), f.Site.Host("ncn-w001"), once)
		require.NoError(t, err)
		require.NotContains(t, commands.String(), password)

		// The password is redacted wherever goss prints it.
		quoted, _ := json.Marshal("login with " + password + " failed")
		failedTest := fmt.Sprintf(`{"results":[{"successful":false,"result":1,"title":%[1]s,"resource-id":%[1]s,`+
			`"summary-line":%[1]s}],"summary":{"test-count":1,"failed-count":1}}`, quoted)
		leakyRunners := []recordingRunner{
			{output: failedTest},
			{output: "panic: " + password},
			{output: "panic: " + password, fails: true},
		}

		for _, leakyRunner := range leakyRunners {
			leakyRunner.Runner = f.Exec()
			leakyRunner.commands = &commands
			f.Site.Exec = leakyRunner

			report, err := validateWithReport(t.Context(), f.Site.Host("ncn-w001"), once)

			require.ErrorContains(t, err, "[redacted]")
			text, _ := json.Marshal(report)
			require.NotContains(t, string(text)+err.Error(), "ary pass")
		}
	})
}

// goss quotes what a command wrote inside its messages, which are JSON again.
func TestPasswordQuotedByGoss(t *testing.T) {
	for _, password := range []string{`can"ary`, `can\ary`, `can'ary`, `can<ary`} {
		rig.Subtest(t, password, fakes.Layout{Workers: 1}, func(t *testing.T, f *rig.Fixture) {
			f.RegisterSecret(password)
			f.Site.Credentials = switchPassword(password)
			line, _ := json.Marshal(fmt.Sprintf("Command: bgp: stdout: patterns not found: [%q]",
				"login with "+password+" failed"))
			output := fmt.Sprintf(`{"results":[{"successful":false,"result":1,"title":"t","resource-id":"r",`+
				`"summary-line":%s}],"summary":{"test-count":1,"failed-count":1}}`, line)
			f.Site.Exec = withSuiteOutput(f.Exec(), output)

			_, err := validateWithReport(t.Context(), f.Site.Host("ncn-w001"),
				ncn.Spec{Validate: &ncn.ValidateArgs{Suites: []string{"ncn-upgrade-tests-worker"}, Once: true}})

			require.ErrorContains(t, err, "login with [redacted] failed")
		})
	}
}
