package patching_test

import (
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// commandLog has the commands that the hosts have received.
type commandLog struct {
	mu    sync.Mutex
	calls []fakes.Call
}

func logCommands(f *rig.Fixture) *commandLog {
	log := new(commandLog)
	f.OnCall(func(call fakes.Call) error {
		if call.Op == fakes.Exec {
			call.Time = time.Now()
			log.mu.Lock()
			defer log.mu.Unlock()
			log.calls = append(log.calls, call)
		}
		return nil
	}, nil)
	return log
}

// count returns how often a step has sent a command to a host. Planning and the job have no step.
func (l *commandLog) count(host, step, command string) (n int) {
	for _, call := range l.calls {
		if call.Host == host && call.By.Step == step && call.Name == command {
			n++
		}
	}
	return n
}

// between returns the time from the first call of one command to the first call of another.
func (l *commandLog) between(t *testing.T, first, second string) time.Duration {
	t.Helper()
	times := map[string]time.Time{}
	for _, call := range l.calls {
		if times[call.Name].IsZero() {
			times[call.Name] = call.Time
		}
	}
	require.Contains(t, times, first)
	require.Contains(t, times, second)
	return times[second].Sub(times[first])
}

func TestWaitBeforeADueReboot(t *testing.T) {
	const minUptime = 30 * time.Second
	tests := map[string]struct {
		on   string
		want time.Duration
	}{
		"a restart that the host's script has set off ends with the boot": {want: 0},
		"a script on another host may have told the BMC":                  {on: "host2", want: minUptime},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, twoHosts, func(t *testing.T, f *rig.Fixture) {
			p := newPatchRun(f, "host1")
			f.Site.Actions[0].Do = ncn.Script{Run: "apt-get -y upgrade", On: tt.on}
			p.requestReboot("host1")
			log := logCommands(f)

			require.NoError(t, p.run())

			require.Equal(t, tt.want, log.between(t, "action.patch", "ncn.reboot"))
		})
	}
}

func TestHostThatRestartsDuringTheUptimeCountIsCountedAgain(t *testing.T) {
	rig.Run(t, twoHosts, func(t *testing.T, f *rig.Fixture) {
		p := newPatchRun(f, "host1")
		p.newKernel = nil
		p.afterPatch = func(m *fakes.Machine) { time.AfterFunc(10*time.Second, m.Reboot) }
		var upAt, countedAt time.Time
		f.OnCall(func(call fakes.Call) error {
			if host := f.Machine("host1"); upAt.IsZero() && host.BootCount() == 2 && host.IsUp() {
				upAt = time.Now()
			}
			return nil
		}, nil)
		f.After("up-after-patch", func() { countedAt = time.Now() })

		require.NoError(t, p.run())

		require.NotZero(t, upAt)
		require.GreaterOrEqual(t, countedAt.Sub(upAt), 30*time.Second)
	})
}

func TestCommandsOfAPatchRun(t *testing.T) {
	rig.Run(t, twoHosts, func(t *testing.T, f *rig.Fixture) {
		p := newPatchRun(f, "host1", "host2")
		log := logCommands(f)

		require.NoError(t, p.run())

		for _, call := range log.calls {
			t.Log(call.Time.Format(time.TimeOnly), call.Host, call.By.Step, call.Name)
			assert.NotEqual(t, "ncn.services", call.Name, "the identity has ruled out slurmd")
		}
		assert.Equal(t, 1, log.count("host2", "", "ncn.inspect"), "planning inspects once, and the pool's probes never")
		assert.Positive(t, log.count("host2", "", "ncn.ping"), "the pool's probes")
		assert.Equal(t, 1, log.count("host2", "safe-to-stop", "ncn.inspect"), "a gate does not rely on planning")
		assert.Equal(t, 2, log.count("host2", "up-after-patch", "ncn.inspect"), "at both ends of the count")
		assert.Equal(t, 1, log.count("host2", "check-shared-services", "ncn.service-states"),
			"only as the peer of host1, because its own baseline is fresh")
	})
}

func TestServicesAreReadAgainAfterAWait(t *testing.T) {
	rig.Run(t, twoHosts, func(t *testing.T, f *rig.Fixture) {
		p := newPatchRun(f, "host1")
		f.After("record-services", func() { time.Sleep(time.Minute) })
		log := logCommands(f)

		require.NoError(t, p.run())

		require.Equal(t, 1, log.count("host1", "check-shared-services", "ncn.service-states"))
	})
}

func TestDownloadUsesOnlyFreshPackageLists(t *testing.T) {
	tests := map[string]struct{ delay, want time.Duration }{
		"right after planning": {delay: 0, want: 0},
		"after a long wait":    {delay: time.Hour, want: 3 * time.Second},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, twoHosts, func(t *testing.T, f *rig.Fixture) {
			f.Machine("host1").SetUpdates(fakes.Updates{Pending: []string{"openssl"}, Refresh: 3 * time.Second})
			f.Spec.Actions = []ncn.Use{{Name: ncn.Patch}}
			f.After("wait-capacity", func() { time.Sleep(tt.delay) })
			log := logCommands(f)

			require.NoError(t, f.Run(ncn.OpMaintain, "host1"))

			isDownload := func(call fakes.Call) bool { return call.Name == "action.patch.download" }
			i := slices.IndexFunc(log.calls, isDownload)
			require.Positive(t, i)
			require.Equal(t, tt.want, log.calls[i+1].Time.Sub(log.calls[i].Time), "the time for a refresh")
		})
	}
}

// sudo also exits with 1, like a condition that does not hold.
func TestFailedLoginIsNoAnswerOfACondition(t *testing.T) {
	rig.Run(t, twoHosts, func(t *testing.T, f *rig.Fixture) {
		p := newPatchRun(f, "host1")
		f.OnCall(func(call fakes.Call) error {
			if call.Op == fakes.Exec && call.By.Step == "reboot-if" {
				return lifecycle.Internal.Errorf("%w", &lifecycle.ExitError{Status: 1})
			}
			return nil
		}, nil)

		require.ErrorContains(t, p.run(), "returned no result")
	})
}
