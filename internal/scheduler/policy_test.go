package scheduler_test

import (
	"context"
	"encoding/json"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

func parseAmount(text string) (amount rollout.IntOrPercent, err error) {
	err = amount.UnmarshalText([]byte(text))
	return amount, err
}

func TestIntOrPercent(t *testing.T) {
	tests := map[string]struct {
		amount rollout.IntOrPercent
		counts [4]int // of 1, 10, 99 and 10000 hosts
	}{
		"":        {rollout.IntOrPercent{}, [4]int{0, 0, 0, 0}},
		"3":       {rollout.IntOrPercent{Count: 3}, [4]int{3, 3, 3, 3}},
		"25%":     {rollout.IntOrPercent{Percent: 25}, [4]int{1, 2, 24, 2500}},
		"3,25%":   {rollout.IntOrPercent{Count: 3, Percent: 25}, [4]int{1, 2, 3, 3}},
		"9,100%":  {rollout.IntOrPercent{Count: 9, Percent: 100}, [4]int{1, 9, 9, 9}},
		"1%":      {rollout.IntOrPercent{Percent: 1}, [4]int{1, 1, 1, 100}},
		"500,29%": {rollout.IntOrPercent{Count: 500, Percent: 29}, [4]int{1, 2, 28, 500}},
	}
	for text, want := range tests {
		t.Run("valid "+text, func(t *testing.T) {
			got, err := parseAmount(text)

			require.NoError(t, err)
			require.Equal(t, want.amount, got)
			require.Equal(t, text, got.String())
			counts := [4]int{got.HostCount(1), got.HostCount(10), got.HostCount(99), got.HostCount(10000)}
			require.Equal(t, want.counts, counts)
		})
	}

	for _, text := range []string{"x", "-1", "101%", "3,4", "5%,6%", "3;5%", "3 4", "3,", "%", "1e3", "99999999999"} {
		t.Run("invalid "+text, func(t *testing.T) {
			_, err := parseAmount(text)
			require.ErrorIs(t, err, lifecycle.Invalid)
		})
	}
}

// Reading and writing an IntOrPercent gives the same value.
func FuzzParseAmount(f *testing.F) {
	for _, text := range []string{"", "3", "25%", "3,25%", "25%,3", "007"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		a, err := parseAmount(text)
		if err != nil {
			require.ErrorIs(t, err, lifecycle.Invalid)
			return
		}

		again, err := parseAmount(a.String())
		require.NoError(t, err)
		require.Equal(t, a, again)
		require.GreaterOrEqual(t, a.HostCount(100), 0)
	})
}

func TestPolicyJSON(t *testing.T) {
	p := rollout.Policy{
		MaxConcurrent: 5, MaxUnavailable: rollout.IntOrPercent{Percent: 25}, Canary: 1,
		Waves:  rollout.Waves{Size: rollout.IntOrPercent{Count: 2}, Soak: lifecycle.Duration(time.Minute)},
		Budget: rollout.Budget{Total: rollout.IntOrPercent{Count: 3, Percent: 10}, MinTried: 5},
		Windows: []rollout.Window{
			{Location: "Europe/Zurich", Days: []time.Weekday{time.Saturday}, Start: "22:00", End: "05:00"},
		},
	}

	text, err := json.Marshal(p)
	require.NoError(t, err)
	require.JSONEq(t, `{
		"maxConcurrent": 5, "maxUnavailable": "25%", "canary": 1,
		"waves": {"size": "2", "soak": "1m0s"},
		"budget": {"total": "3,10%", "minTried": 5},
		"windows": [{"location": "Europe/Zurich", "days": [6], "start": "22:00", "end": "05:00"}]
	}`, string(text))

	var again rollout.Policy
	require.NoError(t, json.Unmarshal(text, &again))
	require.Empty(t, cmp.Diff(p, again))

	text, err = json.Marshal(rollout.Policy{})
	require.NoError(t, err)
	require.Equal(t, "{}", string(text))
}

func TestWindow(t *testing.T) {
	const open, closed = true, false
	night := rollout.Window{Location: "Europe/Zurich", Start: "22:00", End: "05:00"}
	in := func(start, end string, days ...time.Weekday) rollout.Window {
		return rollout.Window{Location: "Europe/Zurich", Start: start, End: end, Days: days}
	}
	tests := map[string]struct {
		window rollout.Window
		at     string
		open   bool
		until  string
	}{
		"before it opens": {night, "2026-11-20T20:59:59Z", closed, "2026-11-20T21:00:00Z"},
		"as it opens":     {night, "2026-11-20T21:00:00Z", open, "2026-11-21T04:00:00Z"},
		"after midnight":  {night, "2026-11-21T03:59:59Z", open, "2026-11-21T04:00:00Z"},
		"at its end":      {night, "2026-11-21T04:00:00Z", closed, "2026-11-21T21:00:00Z"},
		"the day on which it opens": {
			in("22:00", "05:00", time.Friday), "2026-11-21T01:00:00Z", open, "2026-11-21T04:00:00Z",
		},
		"not that on which it ends": {
			in("22:00", "05:00", time.Saturday), "2026-11-21T01:00:00Z", closed, "2026-11-21T21:00:00Z",
		},
		"next week": {
			in("22:00", "05:00", time.Friday), "2026-11-21T04:00:00Z", closed, "2026-11-27T21:00:00Z",
		},
		"a whole day": {
			in("00:00", "00:00", time.Saturday), "2026-11-20T23:00:00Z", open, "2026-11-21T23:00:00Z",
		},
		"spring: an hour less": {night, "2026-03-28T21:00:00Z", open, "2026-03-29T03:00:00Z"},
		"spring: opens when skipped": {
			in("02:30", "04:00"),
			"2026-03-29T00:59:59Z",
			closed,
			"2026-03-29T01:00:00Z",
		},
		"spring: open behind the skip": {in("02:30", "04:00"), "2026-03-29T01:00:00Z", open, "2026-03-29T02:00:00Z"},
		"spring: closes when skipped":  {in("01:00", "02:30"), "2026-03-29T00:30:00Z", open, "2026-03-29T01:00:00Z"},
		"spring: skipped altogether": {
			in("02:10", "02:50"),
			"2026-03-29T00:30:00Z",
			closed,
			"2026-03-30T00:10:00Z",
		},
		"autumn: an hour more": {night, "2026-10-24T20:00:00Z", open, "2026-10-25T04:00:00Z"},
		"autumn: closes the first time": {
			in("22:00", "02:30"),
			"2026-10-25T00:30:00Z",
			closed,
			"2026-10-25T21:00:00Z",
		},
		"autumn: and not again": {
			in("22:00", "02:30"),
			"2026-10-25T01:15:00Z",
			closed,
			"2026-10-25T21:00:00Z",
		},
		"autumn: opens the first time":   {in("02:30", "04:00"), "2026-10-25T00:30:00Z", open, "2026-10-25T03:00:00Z"},
		"autumn: open the second time":   {in("02:30", "04:00"), "2026-10-25T01:15:00Z", open, "2026-10-25T03:00:00Z"},
		"autumn: within the double hour": {in("02:15", "02:45"), "2026-10-25T00:20:00Z", open, "2026-10-25T00:45:00Z"},
		"UTC": {
			rollout.Window{Start: "12:00", End: "13:00"}, "2026-10-25T12:59:00Z", open, "2026-10-25T13:00:00Z",
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			isOpen, until, err := scheduler.WindowAt(mustParseTime(tt.at), tt.window)

			require.NoError(t, err)
			require.Equal(t, tt.open, isOpen)
			require.Equal(t, tt.until, until.UTC().Format(time.RFC3339))
		})
	}
}

// Windows work in zones without summer time, and in the far past.
func TestWindowInOtherZonesAndYears(t *testing.T) {
	for _, zone := range []string{"Asia/Kolkata", "Pacific/Apia", "America/Sao_Paulo", "Antarctica/Troll", "UTC"} {
		t.Run(zone, func(t *testing.T) {
			window := rollout.Window{Location: zone, Start: "23:30", End: "00:30"}
			for _, year := range []int{1, 1900, 2011, 2026, 2100} {
				for at := time.Date(year, 12, 28, 0, 0, 0, 0, time.UTC); at.Day() != 4; at = at.Add(97 * time.Minute) {
					_, until, err := scheduler.WindowAt(at, window)
					require.NoError(t, err)
					require.True(t, until.After(at), "%s %s: %s", zone, at, until)
					require.Less(t, until.Sub(at), 72*time.Hour)
				}
			}
		})
	}
}

// The rollout follows the simulation on which Preview is based.
func TestPreviewMatchesRun(t *testing.T) {
	minutes := func(host string) time.Duration {
		return time.Duration(20+(int(host[3]-'0')*7+int(host[2]-'0')*3)%25) * time.Minute
	}
	tests := map[string]rollout.Policy{
		"width": {MaxConcurrent: 7},
		"limit": {MaxConcurrent: 7, MaxUnavailable: rollout.IntOrPercent{Percent: 10}},
		"waves": {
			MaxConcurrent: 9, Canary: 2,
			Waves: rollout.Waves{Size: rollout.IntOrPercent{Count: 3}, Soak: lifecycle.Duration(15 * time.Minute)},
		},
		"groups": {MaxConcurrent: 9, MaxPerGroup: 2},
		"serial": {MaxConcurrent: 4, Serial: true},
		"windows": {
			MaxConcurrent: 3, Windows: []rollout.Window{{Location: "Europe/Zurich", Start: "22:00", End: "01:00"}},
		},
	}
	for name, p := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				fleet := newTestFleet()
				fleet.takes = minutes
				r := fleet.newRollout(p, hostNames(60))
				r.Group = func(host string) string { return host[2:3] }
				fleet.out = []lifecycle.Disruption{{Host: "w050", Reason: "NotReady"}, {Host: "elsewhere", By: "ops"}}

				start := time.Now()
				timeline, err := r.Timeline(minutes, start, fleet.out...)
				require.NoError(t, err)
				schedule, err := r.Preview(fleet.out...)
				require.NoError(t, err)
				require.Empty(t, schedule.NotStarted)

				require.NoError(t, fleet.runRollout(t, r))

				for host, at := range timeline.Starts {
					if p.MaxPerGroup > 0 {
						break // if two hosts end at once, the order of their results decides which group continues
					}
					require.Equal(t, at.Format(time.DateTime), fleet.started[host].Format(time.DateTime), host)
				}
				require.Len(t, schedule.Hosts, 60)
				require.InEpsilon(t, time.Since(start), timeline.End.Sub(start), 0.02)
				require.ElementsMatch(t, timeline.Hosts, schedule.Hosts)
				byWave := func(a, b rollout.Slot) int { return a.Wave - b.Wave }
				require.True(t, slices.IsSortedFunc(schedule.Hosts, byWave))
			})
		})
	}
}

func TestPreviewOfImpossibleRollout(t *testing.T) {
	r := newTestFleet().newRollout(rollout.Policy{MaxConcurrent: 3, MaxUnavailable: rollout.IntOrPercent{Count: 4}},
		hostNames(6))

	schedule, err := r.Preview(lifecycle.Disruption{Host: "w002", By: "ops", Reason: "cordoned"},
		lifecycle.Disruption{Host: "far"})

	require.NoError(t, err)
	require.Empty(t, schedule.NotStarted)
	require.Equal(t, map[string]string{"w002": "cordoned by ops"}, schedule.Deferred)

	_, err = (&scheduler.Rollout{}).Preview()
	require.ErrorIs(t, err, lifecycle.Invalid)
}

func TestPreviewDefersOnlyHostsThatCannotStartInTime(t *testing.T) {
	window := func(start, end string) []rollout.Window {
		return []rollout.Window{{Location: "UTC", Start: start, End: end}}
	}
	soak := rollout.Waves{Size: rollout.IntOrPercent{Count: 2}, Soak: lifecycle.Duration(90 * time.Minute)}
	tests := map[string]struct {
		policy   rollout.Policy
		deferred int
	}{
		"no delay":     {},
		"short window": {policy: rollout.Policy{Windows: window("01:00", "01:05")}},
		"late window":  {policy: rollout.Policy{Windows: window("03:00", "04:00")}, deferred: 6},
		"long soak":    {policy: rollout.Policy{Waves: soak}, deferred: 2},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tt.policy.NotAfter = time.Now().Add(2 * time.Hour) // synctest starts at midnight UTC

				schedule, err := newTestFleet().newRollout(tt.policy, hostNames(6)).Preview()

				require.NoError(t, err)
				require.Len(t, schedule.Deferred, tt.deferred)
				require.Len(t, schedule.Hosts, 6-tt.deferred)
			})
		})
	}
}

func TestPreviewOfBlockedRolloutNamesOnlyTheBlocker(t *testing.T) {
	now := mustParseTime("2000-01-01T00:00:00Z") // when synctest starts
	far := lifecycle.Disruption{Host: "far"}
	state := scheduler.State{Hosts: []scheduler.HostState{{Host: "a"}}, OtherDisruptions: []lifecycle.Disruption{far}}
	blocker := scheduler.Decide(rollout.Policy{}, state, now).Reasons[0].String()
	want := rollout.Schedule{NotStarted: hostNames(2), Reason: blocker, SuggestedLimit: 2}

	tests := map[string]rollout.Policy{
		"no time limits": {},
		"NotBefore":      {NotBefore: now.Add(72 * time.Hour)},
		"NotAfter":       {NotAfter: now.Add(time.Hour)},
		"closed window":  {Windows: []rollout.Window{{Location: "UTC", Start: "01:00", End: "02:00"}}},
	}
	for name, policy := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				schedule, err := newTestFleet().newRollout(policy, hostNames(2)).Preview(far)

				require.NoError(t, err)
				require.Equal(t, want, schedule)
			})
		})
	}
}

func TestDecideIsPure(t *testing.T) {
	state := scheduler.State{
		Hosts: []scheduler.HostState{
			{Host: "a"}, {Host: "b", Disruption: &lifecycle.Disruption{Host: "b", By: "ops"}}, {Host: "c"},
		},
	}
	now := mustParseTime("2026-11-20T12:00:00Z")
	p := rollout.Policy{MaxConcurrent: 2, MaxUnavailable: rollout.IntOrPercent{Count: 2}}

	first := scheduler.Decide(p, state, now)

	require.Equal(t, []string{"a"}, first.Start)
	require.Len(t, first.Reasons, 1)
	require.Equal(t, "2 unavailable, and the limit is 2: b (out by ops)", first.Reasons[0].String())
	require.Empty(t, cmp.Diff(first, scheduler.Decide(p, state, now)))
	require.True(t, state.Hosts[0].Started.IsZero())

	bad := scheduler.Decide(rollout.Policy{MaxConcurrent: -1}, state, now)
	require.True(t, bad.Done)
	require.Equal(t, lifecycle.StateFailed, bad.State)
}

// Times in the future, from a clock that was set back, count as now.
func TestDecideAfterClockWentBack(t *testing.T) {
	now := mustParseTime("2026-11-20T12:00:00Z")
	future := now.AddDate(0, 1, 0)
	p := rollout.Policy{
		Waves: rollout.Waves{Size: rollout.IntOrPercent{Count: 1}, Soak: lifecycle.Duration(time.Minute)},
	}
	state := scheduler.State{LastStarted: 1, Hosts: []scheduler.HostState{
		{Host: "a", Started: future, Ended: future, Outcome: lifecycle.OutcomeDone}, {Host: "b"},
	}}

	d := scheduler.Decide(p, state, now)

	require.Empty(t, d.Start)
	require.Equal(t, "soak", d.Reasons[0].Rule)
	require.Equal(t, now.Add(time.Minute), d.WaitUntil)
}

// A rollout in a journal directory is continued by another process.
func TestRolloutInFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newTestFleet()
		dir := t.TempDir()
		r := fleet.newRollout(rollout.Policy{MaxConcurrent: 2}, hostNames(4))
		err := r.Run(t.Context(), engine.WithJournal(journal.NewDir(dir)), stopAfter(15*time.Minute))
		require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))

		other := journal.NewDir(dir)
		control := scheduler.Control{Rollout: "r1", Journal: other, Actor: "ops"}
		require.NoError(t, control.Skip(t.Context(), "w004", "it is gone"))
		require.NoError(t, fleet.newRollout(rollout.Policy{}, nil).Run(t.Context(), engine.WithJournal(other)))

		require.Equal(t, 2, fleet.peak)
		fleet.assertEachHostRanOnce(t, hostNames(3))
		require.Zero(t, fleet.wiped["w004"])
	})
}

// A rollout refuses a journal with another run of its ID, and a Control refuses a journal that
// takes no requests.
func TestRolloutRefusesJournals(t *testing.T) {
	ctx := t.Context()
	fleet := newTestFleet()
	j := journal.NewMemory()
	step := lifecycle.Step{ID: "a", Effect: lifecycle.Read, Do: func(context.Context) error { return nil }}
	notARollout := &lifecycle.Plan{ID: "r1", Kind: "toy", Target: "x", Steps: []lifecycle.Step{step}}
	require.NoError(t, engine.Run(ctx, notARollout, engine.WithJournal(j)))

	require.ErrorIs(t, fleet.newRollout(rollout.Policy{}, hostNames(1)).Run(ctx, engine.WithJournal(j)),
		lifecycle.Invalid)

	_, err := scheduler.Load(ctx, j, "r1")
	require.ErrorIs(t, err, lifecycle.Invalid)
	_, err = scheduler.Load(ctx, j, "r2")
	require.ErrorIs(t, err, lifecycle.NotFound)

	require.ErrorIs(t, scheduler.Control{Rollout: "r1"}.Pause(ctx, "x"), lifecycle.Invalid)
	withoutRequests := struct{ journal.Journal }{j}
	require.ErrorIs(t, scheduler.Control{Rollout: "r1", Journal: withoutRequests}.Pause(ctx, "x"), lifecycle.Invalid)
}
