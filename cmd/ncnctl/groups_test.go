package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
)

// onGroups runs a test with the web servers host1 and host2, which come after the database host3.
func onGroups(t *testing.T, test func(operator)) {
	layout := fakes.Layout{Standalone: 3, Groups: map[string]string{"host1": "web", "host2": "web", "host3": "db"}}
	onCluster(t, layout, func(o operator) {
		o.site.Groups["web"] = ncn.Group{After: []string{"db"}}
		test(o)
	})
}

func TestSelectionByGroupAndExclusion(t *testing.T) {
	tests := map[string]struct {
		args     []string
		rebooted []string
		refusal  string
	}{
		"a group":     {args: []string{"reboot", "--group", "WEB"}, rebooted: []string{"host1", "host2"}},
		"all but two": {args: []string{"reboot", "--all", "--exclude", "HOST1, host2"}, rebooted: []string{"host3"}},
		"a range but one": {
			args: []string{"reboot", "host[1-2]", "--exclude", "host1"}, rebooted: []string{"host2"},
		},
		"a timer": {
			args:     []string{"unattended", "reboot", "--group", "db, web", "--exclude", "host[1-2]"},
			rebooted: []string{"host3"},
		},
		"a misspelled group": {args: []string{"reboot", "--group", "wep"}, refusal: `did you mean "web"?`},
		"a misspelled node":  {args: []string{"reboot", "--all", "--exclude", "hots1"}, refusal: "no such node"},
		"an unset variable":  {args: []string{"reboot", "--all", "--group", ""}, refusal: "not a list of groups"},
		"only an exclusion":  {args: []string{"reboot", "--exclude", "host1"}, refusal: "name the nodes"},
		"a node and a group": {args: []string{"reboot", "host1", "--group", "db"}, refusal: "but not both"},
		"a canary for groups": {
			args: []string{"reboot", "--all", "--canary", "1"}, rebooted: []string{"host1", "host2", "host3"},
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			onGroups(t, func(o operator) {
				for _, m := range o.Machines() {
					require.NoError(o.t, m.WriteFile("/run/reboot-required", fakes.File{}))
				}
				args := tt.args
				if args[0] == "reboot" && tt.refusal == "" {
					args = append(args, "--confirm", strings.Join(tt.rebooted, ","))
				}

				code, _, stderr := o.run(args...)

				require.Equal(o.t, tt.refusal == "", code == 0, stderr)
				require.Contains(o.t, stderr, tt.refusal)
				var rebooted []string
				for _, m := range o.Machines() {
					if m.BootCount() > 1 {
						rebooted = append(rebooted, m.Name())
					}
				}
				require.Equal(o.t, tt.rebooted, rebooted)
			})
		})
	}
}

func TestAdvisedCommandGoesOnWithoutADeadHost(t *testing.T) {
	onCluster(t, fakes.Layout{Standalone: 3, NoBMC: true}, func(o operator) {
		o.Machine("host2").Crash()

		_, dryRun := o.expect(exitRefused, "reboot --all --dry-run")
		next := o.expectConfirmed(exitRefused, "reboot --all --confirm lab:3")

		require.Contains(o.t, dryRun, "ncnctl reboot --all --dry-run --exclude host2\n")
		o.expectConfirmed(exitOK, o.findCommand(next, "--exclude host2"))
		require.Equal(o.t, 2, o.Machine("host1").BootCount())
	})
}

func TestAdvisedCommandGoesOnWithoutADeadWorker(t *testing.T) {
	onKubeadmCluster(t, false, func(o operator) {
		o.Machine("worker2").Crash()
		time.Sleep(5 * time.Minute)

		next := o.expectConfirmed(exitRefused, "reboot --all --role worker --max-unavailable 1")

		o.expectConfirmed(exitOK, o.findCommand(next, "worker --quiet --exclude worker2 --max-unavailable 2"))
		require.Equal(o.t, 2, o.Machine("worker1").BootCount())
	})
}

func TestPreviewSaysHowLongARunTakes(t *testing.T) {
	const advice = "; raise --max-concurrent to shorten it"
	tests := map[string]string{
		"":                     "Duration: about 9m at 3m per node" + advice,
		"--max-concurrent 2":   "Duration: about 6m at 3m per node",
		"--max-unavailable 1":  "Duration: about 9m at 3m per node",
		"--canary 1 --soak 1h": "each with its own canaries\nDuration: about 2h9m at 3m per node",
	}
	for flags, want := range tests {
		t.Run(flags, func(t *testing.T) {
			onGroups(t, func(o operator) {
				stdout, _ := o.expect(exitOK, "reboot --all --dry-run "+flags)

				require.Contains(o.t, stdout, want+"\n")
			})
		})
	}
}

func TestNodesShowsGroups(t *testing.T) {
	onGroups(t, func(o operator) {
		_, table, _ := o.run("nodes", "--group", "db")
		_, asJSON, _ := o.run("nodes", "host1", "-o", "json")
		_, details, _ := o.run("show", "host1")

		require.Regexp(o.t, `NODE +ROLE +GROUP .*\nhost3 +standalone +db .*\n$`, table)
		require.Contains(o.t, asJSON, `"group": "web"`)
		require.Regexp(o.t, `Group: +web`, details)
	})
}
