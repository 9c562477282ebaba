package ncn

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/permit"
	"github.com/ncnkit/lifecycle/power"
)

func current(s *scene) { s.member.LastFetch, s.member.ConsentAt = 7, time.Now() }

func TestReaderNeedsConsentForAnUnreachableNode(t *testing.T) {
	named := consenting(Consent{Unreachable: true})
	off := func(s *scene) { s.site.Power = stubBMC{state: power.Off} }
	noBMC := func(s *scene) { s.facts.NoBMC = true }
	forUnreachable := func(s *scene) { s.permit.Unreachable = true }
	renewed := func(s *scene) {
		s.member.SerialAtConsent, s.member.WasAlive = s.permit.Serial, s.facts.State.seemsAlive()
		s.member.RunsBeforeConsent = []string{"earlier"}
	}
	ranOnBoot := func(id string) func(*scene) {
		return func(s *scene) {
			s.earlier = history{{Status: journal.Status{Run: "earlier"}, facts: planFacts{Boot: id}}}
		}
	}
	type question struct{ isExpired, mayBeInstalled bool }
	asks, expired := &question{}, &question{isExpired: true}
	for _, tt := range []struct {
		name    string
		changes with
		want    *question
	}{
		{"no consent", nil, asks},
		{"wiped by the job", with{erased}, nil},
		{"wiped by another job", with{erased, byOtherJob}, asks},
		{"wiped outside a job", with{erased, withoutJobs}, asks},
		{"only armed", with{armed}, asks},
		{"wiped and booted", with{erased, booted}, &question{mayBeInstalled: true}},
		{"wiped and alive", with{erased, alive}, asks},
		{"wiped, seems alive, but is off", with{erased, alive, off}, nil},
		{"wiped and alive, without a BMC", with{erased, alive, off, noBMC}, asks},
		{"consent", with{named}, nil},
		{"old consent", with{named, func(s *scene) { s.member.ConsentAt = longAgo() }}, expired},
		{"booted since", with{named, booted}, expired},
		{"served since", with{named, kubeletReported("new", "Unknown", time.Now())}, expired},
		{"alive since", with{named, alive}, expired},
		{"alive before", with{named, alive, renewed}, nil},
		{"responded to a run since", with{named, ranOnBoot("b")}, expired},
		{"responded to a run before", with{named, ranOnBoot("b"), renewed}, nil},
		{"unreachable in a run since", with{named, ranOnBoot("")}, nil},
		{"installed before", with{named, spent, renewed}, nil},
		{"unused permit from the consent", with{named, granted, forUnreachable}, nil},
		{"used permit from the consent", with{named, spent, forUnreachable}, expired},
		{"permit of another job since", with{named, granted, forUnreachable, byOtherJob}, expired},
		{"responded for a permit since", with{named, granted}, expired},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newScene(with{unreachable, current}, tt.changes)
			err := s.settleConsent(s.readConsent(t.Context()))
			if tt.want == nil {
				require.NoError(t, err)
				return
			}
			var got *ConsentError
			require.ErrorAs(t, err, &got)
			require.ErrorIs(t, err, noResponse)
			require.Equal(
				t,
				&UnreachableNode{Alive: s.facts.State.seemsAlive(), MayBeInstalled: tt.want.mayBeInstalled},
				got.Unreachable,
			)
			require.Equal(t, tt.want.isExpired, len(got.Expired) > 0)
		})
	}
	s := newScene(with{unreachable, current, named, installerDown})
	require.ErrorIs(t, s.readConsent(t.Context()), noResponse)
}

func TestReaderAppliesADecisionToOneInstallation(t *testing.T) {
	decides := func(s *scene) { s.member.Accepted = map[string]acceptance{LossOSDs: {}} }
	choseLater := func(s *scene) { s.member.SerialAtChoice = s.permit.Grant }
	gaveUpLater := func(s *scene) { s.member.Accepted[LossOSDs] = acceptance{Serial: s.permit.Grant} }
	grantedAgain := func(s *scene) {
		newest := s.permit.Newest
		granted(s)
		s.permit.Newest = newest
	}
	for _, tt := range []struct {
		name                      string
		changes                   with
		keepsChoice, destroysOSDs bool
		want                      error
	}{
		{"unused", with{granted}, true, true, nil},
		{"erased, and still has its files", with{erased}, true, true, nil},
		{"erased", with{erased, needsRestore}, false, true, nil},
		{"unused, without files", with{granted, needsRestore}, true, true, nil},
		{"files chosen after the erase", with{erased, needsRestore, choseLater}, true, true, nil},
		{"erased by another job", with{erased, needsRestore, byOtherJob}, true, true, refused},
		{"erased by a wipe job", with{erased, needsRestore, forOp(OpWipe)}, true, true, nil},
		{"installed", with{spent}, false, false, nil},
		{"installed under an earlier permit", with{spent, grantedAgain}, false, false, nil},
		{"files chosen after the installation", with{spent, choseLater}, true, false, nil},
		{"OSDs given up after the installation", with{spent, gaveUpLater}, false, true, nil},
		{"installed, and to be finished", with{spent, finishes}, false, true, nil},
		{"installed, without files", with{spent, needsRestore}, false, true, nil},
		{"installed, and unreachable", with{spent, needsRestore, unreachable}, false, false, nil},
		{"installed outside a job", with{spent, withoutJobs, gaveUpLater}, true, true, refused},
		{"another job has a permit", with{granted, byOtherJob}, true, true, nil},
		{"another job has installed", with{spent, byOtherJob}, true, false, refused},
		{"files chosen after another job", with{spent, byOtherJob, choseLater}, true, false, nil},
		{"no files chosen", with{spent, byOtherJob, chosen("")}, false, false, nil},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newScene(with{decides, chosen(NoFiles), accepted(LossOSDs)}, tt.changes)
			require.ErrorIs(t, s.readConsent(t.Context()), tt.want)
			require.Equal(t, tt.keepsChoice, s.spec.consent().Backup != "")
			require.Equal(t, tt.destroysOSDs, s.spec.destroysOSDs())
		})
	}
}

func TestReaderLeavesTheInstallationOfAnotherJob(t *testing.T) {
	for _, tt := range []struct {
		name, installedBy, seenBy string
		serialAtConsent           int // the grant has 1, and the installation 3
		want                      error
	}{
		{"own installation", "job", "job", 0, nil},
		{"installed before the job", "other", "other", 3, nil},
		{"finished since", "other", "other", 1, refused},
		{"found partially rebuilt", "other", "job", 1, nil},
		{"begun since", "other", "job", 0, refused},
	} {
		s := newScene(with{spent})
		s.permit.Newest.Job, s.permit.Newest.SeenBy = tt.installedBy, tt.seenBy
		s.member.SerialAtConsent = tt.serialAtConsent
		require.ErrorIs(t, s.evidence().checkNotRebuiltByOtherJob(), tt.want, tt.name)
	}
}

func TestReaderNeedsNewConsentForASecondErase(t *testing.T) {
	updated := func(s *scene) { s.member.HasLaterConsent = true }
	renewed := func(s *scene) { s.member.SerialAtConsent = s.permit.Grant }
	asksForConsent := func(s *scene) { s.open.Unreachable = &UnreachableNode{} }
	runs := func(installed string) func(*scene) { return func(s *scene) { s.inspected.Installed = installed } }
	osds := accepted(LossOSDs)
	recordedAt := func(serial int) func(*scene) { // the grant has serial 1
		return func(s *scene) { s.member.Accepted = map[string]acceptance{LossOSDs: {Serial: serial}} }
	}
	grantedAgain := func(s *scene) { s.permit.Stage, s.permit.Grant = permit.Granted, 4 }
	stops := errInstalledByThisJob
	readerRows{
		"first erase":              {nil, nil},
		"installed":                {with{spent}, stops},
		"installed by another job": {with{spent, byOtherJob}, nil},
		"installed outside a job":  {with{spent, withoutJobs}, nil},
		"only to be finished":      {with{spent, finishes}, nil},

		"unreachable, asks for consent":         {with{spent, unreachable, asksForConsent}, nil},
		"unreachable, consent after the grant":  {with{spent, unreachable, updated, renewed}, nil},
		"unreachable, consent before the grant": {with{spent, unreachable, updated}, stops},
		"unreachable, second attempt":           {with{spent, unreachable, updated, renewed, grantedAgain}, nil},
		"unreachable, request only repeated":    {with{spent, unreachable, renewed}, stops},
		"responds after the consent":            {with{spent, updated, renewed}, stops},

		"OSDs given up now":              {with{spent, updated, osds}, nil},
		"OSDs given up after the grant":  {with{spent, updated, osds, recordedAt(1)}, nil},
		"OSDs given up before the grant": {with{spent, updated, osds, recordedAt(0)}, stops},
		"OSDs given up in the request":   {with{spent, osds}, stops},

		"first boot":                {with{armed, booted}, stops},
		"first boot, old consent":   {with{armed, booted, updated, osds, recordedAt(0)}, stops},
		"first boot, new consent":   {with{armed, booted, updated, osds, recordedAt(1)}, nil},
		"first boot of another job": {with{armed, booted, byOtherJob}, nil},
		"booted the old system":     {with{armed, booted, runs("old")}, nil},
		"booted, and unreachable":   {with{armed, booted, unreachable}, nil},
		"booted before the arming":  {with{granted, booted}, nil},
		"armed, and not booted":     {with{armed}, nil},
	}.run(t, func(s *scene, _ context.Context) error {
		return s.evidence().checkNotInstalledByThisJob()
	}, runs("new"))
}

func TestReaderGivesNoConsentToEraseANewInstallation(t *testing.T) {
	readerRows{
		"not installed":            {nil, nil},
		"installed by the job":     {with{spent}, errInstalledByThisJob},
		"installed by another job": {with{spent, byOtherJob}, refused},
	}.run(t, func(r *scene, ctx context.Context) error {
		_, err := r.readConsentToErase(ctx)
		return err
	})
}

// kubeletReport is an API server that has one Node.
type kubeletReport struct {
	kube.API
	node kube.Node
}

func (k kubeletReport) Node(context.Context, string) (kube.Node, error) { return k.node, nil }

func kubeletReported(boot, ready string, since time.Time) func(*scene) {
	node := kube.Node{BootID: boot, Conditions: []kube.Condition{{Type: "Ready", Status: ready, Since: since}}}
	return func(s *scene) { s.site.Kube = kubeletReport{node: node} }
}

func TestReaderAppliesAChoiceOfCurrentFilesUntilTheyAreErased(t *testing.T) {
	chosenAt := func(serial int) func(*scene) { return func(s *scene) { s.member.SerialAtChoice = serial } }
	for name, tt := range map[string]struct {
		changes with
		holds   bool
	}{
		"nothing erased":         {with{granted, chosenAt(1)}, true},
		"chosen before the wipe": {with{erased, chosenAt(1)}, false},
		"chosen after the wipe":  {with{erased, chosenAt(2)}, true},
		"chosen for a restore":   {with{erased, chosenAt(1), forOp(OpRestore)}, true},
	} {
		s := newScene(with{chosen(CurrentFiles)}, tt.changes)
		s.facts.Permits = &permit.Facts{Serial: s.permit.Serial}
		require.NoError(t, s.readConsent(t.Context()), name)
		require.Equal(t, tt.holds, s.spec.consent().Backup == CurrentFiles, name)
	}
}

func TestReaderRefusesTheAcceptanceOfAnUnlistedLoss(t *testing.T) {
	readerRows{
		"listed":     {with{func(s *scene) { s.facts.Contents.Survey.Redundancy = "raid5" }}, nil},
		"not listed": {nil, lifecycle.Invalid},
		"up to date": {with{func(s *scene) { s.facts.UpToDate = true }}, nil},
	}.run(t, thenCheckConsent(), accepted(lossMirror))
}

func TestReaderRecordsAServiceMarkWhileTheInstallationIsIntact(t *testing.T) {
	byInstaller := func(s *scene) { s.facts.InstallerErases = true }
	since := longAgo()
	s := newScene(with{byInstaller, kubeletReported("b", "True", since)})
	require.NoError(t, s.readConsent(t.Context()))
	require.NotZero(t, s.facts.Service.ReadAt)
	want := serviceMark{ReadAt: s.facts.Service.ReadAt, Boot: "b", Ready: "True", Since: since}
	require.Equal(t, want, s.facts.Service)

	for name, changes := range map[string]with{"the run wipes": nil, "installed already": {byInstaller, finishes}} {
		s := newScene(changes)
		require.NoError(t, s.readConsent(t.Context()), name)
		require.Zero(t, s.facts.Service, name)
	}
}
