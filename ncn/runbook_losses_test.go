package ncn

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/internal/test/stub"
	"github.com/ncnkit/lifecycle/ncn/internal/disk"
)

func (f *fixture) asProcedure() *procedure {
	return &procedure{site: f.site, spec: f.spec, facts: f.facts}
}

func TestRunRefusesLossesThatItsPlanHasNotListed(t *testing.T) {
	volume := localVolume("data")
	listed := func(parts ...string) func(*fixture) {
		return func(f *fixture) { f.facts.Losses = []listedLoss{{Loss{ID: "volume:db"}, parts}} }
	}
	planned := func(f *fixture) {
		f.site.Kube = kubeWithVolumes{}
		f.facts.InstallerErases, f.facts.RequiresAdmission = true, true
		f.facts.System = []disk.Disk{{ID: "wwn-a", Name: "a", Size: 1}}
	}
	partition := func(f *fixture) { f.outputs["ncn.disks"] = formatDisks(`,"children":[{"name":"b"}]`) }
	hadMount := func(f *fixture) { f.facts.Contents.Mounts = []disk.Mount{{Target: "/srv", UUID: "u"}} }
	wiped := func(f *fixture) { f.facts.State.System = SystemWiped }

	tests := plannerCases{
		"as planned": {nil, nil},
		"new volume": {with{volume}, refused},
		"saved volume": {
			with{volume, func(f *fixture) { f.facts.Record.Paths = []string{"data"} }},
			nil,
		},
		"accepted volume":                    {with{volume, accepted("volume:db"), listed("")}, nil},
		"accepted for another claim":         {with{volume, accepted("volume:db"), listed("shop/old")}, refused},
		"accepted, but not listed":           {with{volume, accepted("volume:db")}, refused},
		"new volume of an unreachable node":  {with{volume, unreachable}, refused},
		"new file system":                    {with{partition}, refused},
		"another system disk":                {with{func(f *fixture) { f.facts.System[0].ID = "wwn-z" }}, refused},
		"named disk is gone":                 {with{consenting(Consent{Disks: []string{"wwn-z"}})}, refused},
		"same mount":                         {with{hadMount, hasDataDisk}, nil},
		"new mount":                          {with{hasDataDisk}, refused},
		"unmounted":                          {with{hadMount}, refused},
		"partially rebuilt, not yet mounted": {with{hadMount, wiped}, nil},
		"disks cannot be listed":             {with{failsToList}, noResponse},
		"unreachable as planned":             {with{unreachable}, nil},
	}

	tests.run(t, func(f *fixture, ctx context.Context) error {
		return f.asProcedure().checkLossesUnchanged(new(stub.Run).Context(ctx))
	}, planned)

	// Once the wipe has begun, a refusal would save nothing.
	wiping := stub.Run{Began: []string{stepid.Wipe}}
	p := newFixture(with{planned, volume}).asProcedure()
	require.NoError(t, p.checkLossesUnchanged(wiping.Context(t.Context())))
}

func TestRunRefusesANodeThatHasServedSincePlanning(t *testing.T) {
	since := longAgo()
	marked := func(f *fixture) {
		f.facts.Service = serviceMark{ReadAt: since, Boot: "b", Ready: "Unknown", Since: since}
	}
	osdUpFrom := func(epoch string) func(*fixture) {
		return func(f *fixture) {
			f.facts.Node.Role, f.facts.Service = Storage, serviceMark{ReadAt: since, OSDStart: 7}
			f.site.Inventory = lifecycle.StaticInventory{{Name: "peer", Role: Storage}}
			f.site.Exec = stub.Runner(func(lifecycle.Command) (string, error) {
				return "osds 1\nosd.1 down up_from " + epoch + " up_thru 9\n", nil
			})
		}
	}
	rebooted, reported := kubeletReported("other", "True", time.Now()), kubeletReported("b", "True", time.Now())

	tests := []struct {
		name      string
		changes   with
		isResumed bool
		want      error
	}{
		{name: "still dead", changes: with{marked, unreachable, kubeletReported("b", "Unknown", since)}, want: nil},
		{name: "unreachable node has reported", changes: with{marked, unreachable, reported}, want: refused},
		{name: "OSD is still down", changes: with{unreachable, osdUpFrom("7")}, want: nil},
		{name: "OSD has started", changes: with{unreachable, osdUpFrom("8")}, want: refused},
		{name: "still on the planned boot", changes: with{marked, reported}, isResumed: true, want: nil},
		{name: "rebooted during an interruption", changes: with{marked, rebooted}, isResumed: true, want: refused},
		{name: "no interruption", changes: with{marked, rebooted}, want: nil},
		{name: "no mark to compare", changes: with{rebooted}, isResumed: true, want: nil},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			ctx := (&stub.Run{Resumed: tt.isResumed}).Context(t.Context())

			require.ErrorIs(t, newFixture(tt.changes).asProcedure().checkHasNotServed(ctx), tt.want)
		})
	}
}

func TestRunTellsItsOwnShutdownFromALaterOne(t *testing.T) {
	var intent time.Time // the records of a stub.Run have the zero time
	powerOff := []string{stepid.PowerOff}
	interrupted := stub.Run{Began: powerOff, Resumed: true}
	tests := []struct {
		name  string
		run   stub.Run
		ready string
		after time.Duration // from the intent to the last change of the Ready condition
		want  bool
	}{
		{name: "not begun", run: stub.Run{}, ready: "Unknown", after: time.Minute, want: false},
		{name: "not interrupted", run: stub.Run{Began: powerOff}, ready: "True", after: time.Hour, want: true},
		{
			name:  "finished before the interruption",
			run:   stub.Run{Done: powerOff, Resumed: true},
			ready: "True",
			after: time.Hour,
			want:  true,
		},
		{name: "stopped at once", run: interrupted, ready: "Unknown", after: time.Minute, want: true},
		{name: "stopped later", run: interrupted, ready: "Unknown", after: 3 * time.Minute, want: false},
		{name: "kubelet was already down", run: interrupted, ready: "Unknown", after: -3 * time.Minute, want: false},
		{name: "ready again", run: interrupted, ready: "True", after: time.Minute, want: false},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			p := newFixture(with{kubeletReported("b", tt.ready, intent.Add(tt.after))}).asProcedure()

			require.Equal(t, tt.want, p.wentDownAfterFinalCheck(tt.run.Context(t.Context()), stepid.PowerOff))
		})
	}
}

func TestRunVerifiesTheMirrorOfTheNewSystem(t *testing.T) {
	mirrored := func(f *fixture) {
		const array = `,"children":[{"name":"md0","type":"raid1"}]`
		f.outputs["ncn.disks"] = formatDisks(array + `},{"name":"b","type":"disk","size":1,"wwn":"b"` + array)
		f.outputs["ncn.disks"] += "signature md0\n"
		f.outputs["ncn.mounts"] = "mounted / md0 / u xfs rw\n"
	}
	tests := []struct {
		name    string
		changes with
		disks   int
		want    error
	}{
		{name: "complete", changes: with{mirrored}, disks: 2, want: nil},
		{name: "is missing a disk", changes: with{mirrored}, disks: 3, want: refused},
		{name: "single disk", disks: 2, want: refused},
		{name: "disks cannot be listed", changes: with{mirrored, failsToList}, disks: 2, want: noResponse},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			f := newFixture(tt.changes)
			f.facts.Mirror = tt.disks

			steps := f.asProcedure().verifyMirrorSteps(f.facts.newMachine(f.site))

			require.Len(t, steps, 1)
			require.ErrorIs(t, stub.Step(new(stub.Run).Context(t.Context()), steps[0]), tt.want)
		})
	}
}
