package hostservice

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

// node maps its installed units to their properties, which are separated by spaces. The boot pulls
// in each unit that does not have the mark "unwanted".
type node map[string]string

func (n node) sample(t *testing.T, b Baseline) Sample {
	t.Helper()
	n = maps.Clone(n)
	n["ssh.service"] = "SubState=running"
	boot := slices.DeleteFunc(slices.Sorted(maps.Keys(n)), func(name string) bool {
		return strings.Contains(n[name], "unwanted")
	})

	listing := strings.Join(boot, " ") + "\n"
	for _, name := range sortedSet(boot, listWorking(b)) {
		unit, isInstalled := n[name]
		if !isInstalled {
			unit = "LoadState=not-found SubState=dead"
		}
		listing += "\n" + strings.ReplaceAll(unit, " ", "\n") + "\n"
	}
	s, err := parseSample(b, listing)
	require.NoError(t, err)
	return s
}

func TestUnitThatChangesItsState(t *testing.T) {
	const (
		ended      = "SubState=dead ExecMainStartTimestampMonotonic=5"
		oneshot    = ended + " Type=oneshot UnitFileState=enabled"
		simple     = ended + " Type=simple ExecMainExitTimestampMonotonic=7 ActiveExitTimestampMonotonic=8"
		stopped    = ended + " Type=simple ExecMainExitTimestampMonotonic=9 ActiveExitTimestampMonotonic=8"
		notStarted = "SubState=dead ConditionResult=no ConditionTimestampMonotonic=0"
		skipped    = "SubState=dead ConditionResult=no ConditionTimestampMonotonic=5"
		failed     = "SubState=failed"
		exited     = "SubState=exited UnitFileState=enabled"
		waiting    = "SubState=waiting UnitFileState=enabled"
		disabled   = " UnitFileState=disabled unwanted"
	)
	tests := map[string]struct {
		unit, before, after string
		fails               bool
	}{
		"a script succeeds again":        {"a.service", oneshot, oneshot, false},
		"a script fails":                 {"a.service", oneshot, failed, true},
		"a simple script fails":          {"a.service", simple, failed, true},
		"a script has not finished":      {"a.service", oneshot, "SubState=start", true},
		"a script's dependency fails":    {"a.service", oneshot, notStarted, true},
		"a script's condition is unmet":  {"a.service", oneshot, skipped, false},
		"ExecCondition before 248":       {"a.service", oneshot, "SubState=dead Result=exec-condition", false},
		"a script now remains active":    {"a.service", oneshot, exited, false},
		"a script is disabled":           {"a.service", oneshot, notStarted + disabled, true},
		"a script that only waits":       {"a-wait-online.service", oneshot, failed, false},
		"a script that had not run":      {"a.service", skipped + " Type=oneshot", failed, false},
		"a daemon that had been stopped": {"a.service", stopped, failed, false},

		"a firewall is disabled":           {"a.service", exited, notStarted + disabled, true},
		"it is disabled, but still loaded": {"a.service", exited, exited + disabled, true},
		"it is masked, but still loaded":   {"a.service", exited, exited + " UnitFileState=masked", true},
		"another unit still pulls it in":   {"a.service", exited, exited + " UnitFileState=disabled", false},
		"its socket now starts it":         {"a.service", exited, ended + disabled + " TriggeredBy=a.socket", false},
		"cloud-init turns itself off": {
			"a.service",
			exited,
			"SubState=dead UnitFileState=enabled unwanted",
			false,
		},
		"a former dependency": {
			"a.service", "SubState=exited UnitFileState=disabled", notStarted + disabled, false,
		},

		"a timer waits again":    {"a.timer", waiting, waiting, false},
		"a timer fires":          {"a.timer", "SubState=running", waiting, false},
		"a timer has elapsed":    {"a.timer", waiting, "SubState=elapsed", false},
		"a timer fails":          {"a.timer", waiting, failed, true},
		"a timer is stopped":     {"a.timer", waiting, "SubState=dead", true},
		"a timer is disabled":    {"a.timer", waiting, "SubState=dead" + disabled, true},
		"a timer had failed too": {"a.timer", failed, failed, false},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			baseline := node{tt.unit: tt.before}.sample(t, Baseline{}).NewBaseline()

			err := node{tt.unit: tt.after}.sample(t, baseline).Check(Sample{})

			require.Equal(t, tt.fails, err != nil, "%v", err)
		})
	}
}

func TestRemovedServiceNeedsASuccessor(t *testing.T) {
	const runs = "SubState=running"
	tests := map[string]struct {
		before, after node
		fails         bool
	}{
		"none":              {node{"nginx.service": runs}, node{}, true},
		"an unrelated one":  {node{"nginx.service": runs}, node{"nginx-exporter.service": runs}, true},
		"a newer version":   {node{"php8.2-fpm.service": runs}, node{"php8.3-fpm.service": runs}, false},
		"a newer instance":  {node{"pg@15-main.service": runs}, node{"pg@17-main.service": runs}, false},
		"no more versions":  {node{"postgresql-9.6.service": runs}, node{"postgresql.service": runs}, false},
		"a time daemon":     {node{"ntp.service": runs}, node{"chrony.service": runs}, false},
		"a declared rival":  {node{"a.service": runs}, node{"b.service": runs + " Conflicts=a.service"}, false},
		"one that is down":  {node{"php8.2.service": runs}, node{"php8.3.service": "SubState=dead"}, true},
		"an old sibling":    {node{"app1.service": runs, "app2.service": runs}, node{"app2.service": runs}, true},
		"a socket":          {node{"a.socket": "SubState=listening"}, node{}, false},
		"a timer":           {node{"a.timer": "SubState=waiting"}, node{}, false},
		"a finished script": {node{"a.service": "SubState=dead ExecMainStartTimestampMonotonic=5"}, node{}, false},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			baseline := tt.before.sample(t, Baseline{}).NewBaseline()

			err := tt.after.sample(t, baseline).Check(Sample{})

			require.Equal(t, tt.fails, err != nil, "%v", err)
		})
	}
}

func TestBaselineOfAnOlderVersion(t *testing.T) {
	old := Baseline{Running: []string{"ssh.service", "nginx.service"}, Others: []string{"script.service"}}
	now := node{"nginx.service": "SubState=running", "script.service": "SubState=failed", "a.timer": "SubState=failed"}

	require.NoError(t, now.sample(t, old).Check(Sample{}), "the script and the timer may always have failed")
	require.ErrorIs(t, node{}.sample(t, old).Check(Sample{}), lifecycle.Precondition)
}
