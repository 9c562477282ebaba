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

func (s *scene) asProcedure() *procedure {
	return &procedure{site: s.site, spec: s.spec, facts: s.facts}
}

func TestRunRefusesLossesThatItsPlanHasNotListed(t *testing.T) {
	volume := localVolume("data")
	listed := func(parts ...string) func(*scene) {
		return func(s *scene) { s.facts.Losses = []listedLoss{{Loss{ID: "volume:db"}, parts}} }
	}
	planned := func(s *scene) {
		s.site.Kube = kubeWithVolumes{}
		s.facts.InstallerErases, s.facts.InstallerAsks = true, true
		s.facts.System = []disk.Disk{{ID: "wwn-a", Name: "a", Size: 1}}
	}
	partition := func(s *scene) { s.outputs["ncn.disks"] = formatDisks(`,"children":[{"name":"b"}]`) }
	hadMount := func(s *scene) { s.facts.Contents.Mounts = []disk.Mount{{Target: "/srv", UUID: "u"}} }
	wiped := func(s *scene) { s.facts.State.System = SystemWiped }
	readerRows{
		"as planned": {nil, nil},
		"new volume": {with{volume}, refused},
		"saved volume": {
			with{volume, func(s *scene) { s.facts.Record.Paths = []string{"data"} }},
			nil,
		},
		"accepted volume":                    {with{volume, accepted("volume:db"), listed("")}, nil},
		"accepted for another claim":         {with{volume, accepted("volume:db"), listed("shop/old")}, refused},
		"accepted, but not listed":           {with{volume, accepted("volume:db")}, refused},
		"new volume of an unreachable node":  {with{volume, unreachable}, refused},
		"new file system":                    {with{partition}, refused},
		"another system disk":                {with{func(s *scene) { s.facts.System[0].ID = "wwn-z" }}, refused},
		"named disk is gone":                 {with{consenting(Consent{Disks: []string{"wwn-z"}})}, refused},
		"same mount":                         {with{hadMount, hasDataDisk}, nil},
		"new mount":                          {with{hasDataDisk}, refused},
		"unmounted":                          {with{hadMount}, refused},
		"partially rebuilt, not yet mounted": {with{hadMount, wiped}, nil},
		"disks cannot be listed":             {with{failsToList}, noResponse},
		"unreachable as planned":             {with{unreachable}, nil},
	}.run(t, func(r *scene, ctx context.Context) error {
		p := &procedure{site: r.site, spec: r.spec, facts: r.facts}
		return p.checkLossesUnchanged(new(stub.Run).Context(ctx))
	}, planned)

	wiping := stub.Run{Began: []string{stepid.Wipe}}
	require.NoError(t, newScene(with{planned, volume}).asProcedure().checkLossesUnchanged(wiping.Context(t.Context())))
}

func TestRunRefusesANodeThatHasServedSincePlanning(t *testing.T) {
	since := longAgo()
	marked := func(s *scene) {
		s.facts.Service = serviceMark{ReadAt: since, Boot: "b", Ready: "Unknown", Since: since}
	}
	osdUpFrom := func(epoch string) func(*scene) {
		return func(s *scene) {
			s.facts.Node.Role, s.facts.Service = Storage, serviceMark{ReadAt: since, OSDStart: 7}
			s.site.Inventory = lifecycle.StaticInventory{{Name: "peer", Role: Storage}}
			s.site.Exec = stub.Runner(func(lifecycle.Command) (string, error) {
				return "osds 1\nosd.1 down up_from " + epoch + " up_thru 9\n", nil
			})
		}
	}
	rebooted, reported := kubeletReported("other", "True", time.Now()), kubeletReported("b", "True", time.Now())
	for _, tt := range []struct {
		name      string
		changes   with
		isResumed bool
		want      error
	}{
		{"still dead", with{marked, unreachable, kubeletReported("b", "Unknown", since)}, false, nil},
		{"unreachable node has reported", with{marked, unreachable, reported}, false, refused},
		{"OSD is still down", with{unreachable, osdUpFrom("7")}, false, nil},
		{"OSD has started", with{unreachable, osdUpFrom("8")}, false, refused},
		{"still on the planned boot", with{marked, reported}, true, nil},
		{"rebooted during an interruption", with{marked, rebooted}, true, refused},
		{"no interruption", with{marked, rebooted}, false, nil},
		{"no mark to compare", with{rebooted}, true, nil},
	} {
		ctx := (&stub.Run{Resumed: tt.isResumed}).Context(t.Context())
		require.ErrorIs(t, newScene(tt.changes).asProcedure().checkHasNotServed(ctx), tt.want, tt.name)
	}
}

func TestRunTellsItsOwnShutdownFromALaterOne(t *testing.T) {
	var intent time.Time // the records of a stub.Run have the zero time
	powerOff := []string{stepid.PowerOff}
	interrupted := stub.Run{Began: powerOff, Resumed: true}
	for _, tt := range []struct {
		name  string
		run   stub.Run
		ready string
		after time.Duration // from the intent to the last change of the Ready condition
		want  bool
	}{
		{"not begun", stub.Run{}, "Unknown", time.Minute, false},
		{"not interrupted", stub.Run{Began: powerOff}, "True", time.Hour, true},
		{"finished before the interruption", stub.Run{Done: powerOff, Resumed: true}, "True", time.Hour, true},
		{"stopped at once", interrupted, "Unknown", time.Minute, true},
		{"stopped later", interrupted, "Unknown", 3 * time.Minute, false},
		{"kubelet was already down", interrupted, "Unknown", -3 * time.Minute, false},
		{"ready again", interrupted, "True", time.Minute, false},
	} {
		p := newScene(with{kubeletReported("b", tt.ready, intent.Add(tt.after))}).asProcedure()
		require.Equal(t, tt.want, p.wentDownAfterFinalCheck(tt.run.Context(t.Context()), stepid.PowerOff), tt.name)
	}
}

func TestRunVerifiesTheMirrorOfTheNewSystem(t *testing.T) {
	mirrored := func(s *scene) {
		const array = `,"children":[{"name":"md0","type":"raid1"}]`
		s.outputs["ncn.disks"] = formatDisks(array + `},{"name":"b","type":"disk","size":1,"wwn":"b"` + array)
		s.outputs["ncn.disks"] += "signature md0\n"
		s.outputs["ncn.mounts"] = "mounted / md0 / u xfs rw\n"
	}
	for _, tt := range []struct {
		name    string
		changes with
		disks   int
		want    error
	}{
		{"complete", with{mirrored}, 2, nil},
		{"is missing a disk", with{mirrored}, 3, refused},
		{"single disk", nil, 2, refused},
		{"disks cannot be listed", with{mirrored, failsToList}, 2, noResponse},
	} {
		s := newScene(tt.changes)
		s.facts.Mirror = tt.disks
		steps := s.asProcedure().verifyMirrorSteps(s.facts.newMachine(s.site))
		require.Len(t, steps, 1, tt.name)
		require.ErrorIs(t, stub.Step(new(stub.Run).Context(t.Context()), steps[0]), tt.want, tt.name)
	}
}
