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
)

// freshConsent dates the consent after the node's last boot script request, so that it is still
// valid.
func freshConsent(f *fixture) { f.member.LastFetch, f.member.ConsentAt = 7, time.Now() }

func TestReaderNeedsConsentForAnUnreachableNode(t *testing.T) {
	consented := consenting(Consent{Unreachable: true})
	noBMC := func(f *fixture) { f.facts.NoBMC = true }
	forUnreachable := func(f *fixture) { f.permit.Unreachable = true }
	renewed := func(f *fixture) {
		f.member.SerialAtConsent, f.member.WasAlive = f.permit.Serial, f.facts.State.seemsAlive()
		f.member.RunsBeforeConsent = []string{"earlier"}
	}
	ranOnBoot := func(id string) func(*fixture) {
		return func(f *fixture) {
			f.earlier = history{{Status: journal.Status{Run: "earlier"}, facts: planFacts{Boot: id}}}
		}
	}

	type question struct{ isExpired, mayBeInstalled bool }
	asks, expired := &question{}, &question{isExpired: true}
	tests := []struct {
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
		{"wiped, seems alive, but is off", with{erased, alive, bmcReportsOff}, nil},
		{"wiped and alive, without a BMC", with{erased, alive, bmcReportsOff, noBMC}, asks},
		{"consent", with{consented}, nil},
		{"old consent", with{consented, func(f *fixture) { f.member.ConsentAt = longAgo() }}, expired},
		{"booted since", with{consented, booted}, expired},
		{"served since", with{consented, kubeletReported("new", "Unknown", time.Now())}, expired},
		{"alive since", with{consented, alive}, expired},
		{"alive before", with{consented, alive, renewed}, nil},
		{"responded to a run since", with{consented, ranOnBoot("b")}, expired},
		{"responded to a run before", with{consented, ranOnBoot("b"), renewed}, nil},
		{"unreachable in a run since", with{consented, ranOnBoot("")}, nil},
		{"installed before", with{consented, spent, renewed}, nil},
		{"unused permit from the consent", with{consented, granted, forUnreachable}, nil},
		{"used permit from the consent", with{consented, spent, forUnreachable}, expired},
		{"permit of another job since", with{consented, granted, forUnreachable, byOtherJob}, expired},
		{"responded for a permit since", with{consented, granted}, expired},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			f := newFixture(with{unreachable, freshConsent}, tt.changes)

			err := f.settleConsent(f.readConsent(t.Context()))

			if tt.want == nil {
				require.NoError(t, err)
				return
			}
			var got *ConsentError
			require.ErrorAs(t, err, &got)
			require.ErrorIs(t, err, noResponse)
			want := &UnreachableNode{Alive: f.facts.State.seemsAlive(), MayBeInstalled: tt.want.mayBeInstalled}
			require.Equal(t, want, got.Unreachable)
			require.Equal(t, tt.want.isExpired, len(got.Expired) > 0)
		})
	}

	t.Run("installer down", func(t *testing.T) {
		f := newFixture(with{unreachable, freshConsent, consented, installerDown})
		require.ErrorIs(t, f.readConsent(t.Context()), noResponse)
	})
}

func TestReaderAppliesADecisionToOneInstallation(t *testing.T) {
	decides := func(f *fixture) { f.member.Accepted = map[string]acceptance{LossOSDs: {}} }
	choseLater := func(f *fixture) { f.member.SerialAtChoice = f.permit.Grant }
	gaveUpLater := func(f *fixture) { f.member.Accepted[LossOSDs] = acceptance{Serial: f.permit.Grant} }
	grantedAgain := func(f *fixture) {
		newest := f.permit.Newest
		granted(f)
		f.permit.Newest = newest
	}

	tests := []struct {
		name                      string
		changes                   with
		keepsChoice, destroysOSDs bool
		want                      error
	}{
		{name: "unused", changes: with{granted}, keepsChoice: true, destroysOSDs: true},
		{
			name:         "erased, and still has its files",
			changes:      with{erased},
			keepsChoice:  true,
			destroysOSDs: true,
		},
		{name: "erased", changes: with{erased, needsRestore}, destroysOSDs: true},
		{
			name:         "unused, without files",
			changes:      with{granted, needsRestore},
			keepsChoice:  true,
			destroysOSDs: true,
		},
		{
			name:         "files chosen after the erase",
			changes:      with{erased, needsRestore, choseLater},
			keepsChoice:  true,
			destroysOSDs: true,
		},
		{
			name:         "erased by another job",
			changes:      with{erased, needsRestore, byOtherJob},
			keepsChoice:  true,
			destroysOSDs: true,
			want:         refused,
		},
		{
			name:         "erased by a wipe job",
			changes:      with{erased, needsRestore, forOp(OpWipe)},
			keepsChoice:  true,
			destroysOSDs: true,
		},
		{name: "installed", changes: with{spent}},
		{name: "installed under an earlier permit", changes: with{spent, grantedAgain}},
		{name: "files chosen after the installation", changes: with{spent, choseLater}, keepsChoice: true},
		{
			name:         "OSDs given up after the installation",
			changes:      with{spent, gaveUpLater},
			destroysOSDs: true,
		},
		{name: "installed, and to be finished", changes: with{spent, onlyFinishes}, destroysOSDs: true},
		{name: "installed, without files", changes: with{spent, needsRestore}, destroysOSDs: true},
		{name: "installed, and unreachable", changes: with{spent, needsRestore, unreachable}},
		{
			name:         "installed outside a job",
			changes:      with{spent, withoutJobs, gaveUpLater},
			keepsChoice:  true,
			destroysOSDs: true,
			want:         refused,
		},
		{
			name:         "another job has a permit",
			changes:      with{granted, byOtherJob},
			keepsChoice:  true,
			destroysOSDs: true,
		},
		{name: "another job has installed", changes: with{spent, byOtherJob}, keepsChoice: true, want: refused},
		{
			name:        "files chosen after another job",
			changes:     with{spent, byOtherJob, choseLater},
			keepsChoice: true,
		},
		{name: "no files chosen", changes: with{spent, byOtherJob, backupChosen("")}},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			f := newFixture(with{decides, backupChosen(NoFiles), accepted(LossOSDs)}, tt.changes)

			require.ErrorIs(t, f.readConsent(t.Context()), tt.want)

			require.Equal(t, tt.keepsChoice, f.spec.consent().Backup != "")
			require.Equal(t, tt.destroysOSDs, f.spec.destroysOSDs())
		})
	}
}

func TestReaderLeavesTheInstallationOfAnotherJob(t *testing.T) {
	tests := []struct {
		name, installedBy, seenBy string
		serialAtConsent           int // the grant has 1, and the installation 3
		want                      error
	}{
		{name: "own installation", installedBy: "job", seenBy: "job", serialAtConsent: 0, want: nil},
		{name: "installed before the job", installedBy: "other", seenBy: "other", serialAtConsent: 3, want: nil},
		{name: "finished since", installedBy: "other", seenBy: "other", serialAtConsent: 1, want: refused},
		{name: "found partially rebuilt", installedBy: "other", seenBy: "job", serialAtConsent: 1, want: nil},
		{name: "begun since", installedBy: "other", seenBy: "job", serialAtConsent: 0, want: refused},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			f := newFixture(with{spent})
			f.permit.Newest.Job, f.permit.Newest.SeenBy = tt.installedBy, tt.seenBy
			f.member.SerialAtConsent = tt.serialAtConsent

			require.ErrorIs(t, f.evidence().checkNotRebuiltByOtherJob(), tt.want)
		})
	}
}

func TestReaderNeedsNewConsentForASecondErase(t *testing.T) {
	updated := func(f *fixture) { f.member.HasLaterConsent = true }
	renewed := func(f *fixture) { f.member.SerialAtConsent = f.permit.Grant }
	asksForConsent := func(f *fixture) { f.open.Unreachable = &UnreachableNode{} }
	runs := func(installed string) func(*fixture) { return func(f *fixture) { f.inspected.Installed = installed } }
	osds := accepted(LossOSDs)
	recordedAt := func(serial int) func(*fixture) { // the grant has serial 1
		return func(f *fixture) { f.member.Accepted = map[string]acceptance{LossOSDs: {Serial: serial}} }
	}
	grantedAgain := func(f *fixture) { f.permit.Stage, f.permit.Grant = permit.Granted, 4 }
	stops := errInstalledByThisJob

	tests := plannerCases{
		"first erase":              {nil, nil},
		"installed":                {with{spent}, stops},
		"installed by another job": {with{spent, byOtherJob}, nil},
		"installed outside a job":  {with{spent, withoutJobs}, nil},
		"only to be finished":      {with{spent, onlyFinishes}, nil},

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
	}

	tests.run(t, func(f *fixture, _ context.Context) error {
		return f.evidence().checkNotInstalledByThisJob()
	}, runs("new"))
}

func TestReaderGivesNoConsentToEraseANewInstallation(t *testing.T) {
	tests := plannerCases{
		"not installed":            {nil, nil},
		"installed by the job":     {with{spent}, errInstalledByThisJob},
		"installed by another job": {with{spent, byOtherJob}, refused},
	}

	tests.run(t, func(f *fixture, ctx context.Context) error {
		_, err := f.readConsentToErase(ctx)
		return err
	})
}

// kubeletReport is an API server that has one Node.
type kubeletReport struct {
	kube.API
	node kube.Node
}

func (k kubeletReport) Node(context.Context, string) (kube.Node, error) { return k.node, nil }

func kubeletReported(boot, ready string, since time.Time) func(*fixture) {
	node := kube.Node{BootID: boot, Conditions: []kube.Condition{{Type: "Ready", Status: ready, Since: since}}}
	return func(f *fixture) { f.site.Kube = kubeletReport{node: node} }
}

func TestReaderAppliesAChoiceOfCurrentFilesUntilTheyAreErased(t *testing.T) {
	chosenAt := func(serial int) func(*fixture) { return func(f *fixture) { f.member.SerialAtChoice = serial } }
	tests := map[string]struct {
		changes with
		want    string // empty if the choice has expired
	}{
		"nothing erased":         {changes: with{granted, chosenAt(1)}, want: CurrentFiles},
		"chosen before the wipe": {changes: with{erased, chosenAt(1)}, want: ""},
		"chosen after the wipe":  {changes: with{erased, chosenAt(2)}, want: CurrentFiles},
		"chosen for a restore":   {changes: with{erased, chosenAt(1), forOp(OpRestore)}, want: CurrentFiles},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			f := newFixture(with{backupChosen(CurrentFiles)}, tt.changes)
			f.facts.Permits = &permit.Facts{Serial: f.permit.Serial}

			require.NoError(t, f.readConsent(t.Context()))
			require.Equal(t, tt.want, f.spec.consent().Backup)
		})
	}
}

func TestReaderRefusesTheAcceptanceOfAnUnlistedLoss(t *testing.T) {
	tests := plannerCases{
		"listed":     {with{func(f *fixture) { f.facts.Contents.Survey.Redundancy = "raid5" }}, nil},
		"not listed": {nil, lifecycle.Invalid},
		"up to date": {with{func(f *fixture) { f.facts.UpToDate = true }}, nil},
	}

	tests.run(t, thenCheckConsent(), accepted(lossMirror))
}

func TestReaderRecordsAServiceMarkWhileTheInstallationIsIntact(t *testing.T) {
	byInstaller := func(f *fixture) { f.facts.InstallerErases = true }
	since := longAgo()
	f := newFixture(with{byInstaller, kubeletReported("b", "True", since)})

	require.NoError(t, f.readConsent(t.Context()))
	require.NotZero(t, f.facts.Service.ReadAt)
	want := serviceMark{ReadAt: f.facts.Service.ReadAt, Boot: "b", Ready: "True", Since: since}
	require.Equal(t, want, f.facts.Service)

	for name, changes := range map[string]with{"the run wipes": nil, "installed already": {byInstaller, onlyFinishes}} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(changes)
			require.NoError(t, f.readConsent(t.Context()))
			require.Zero(t, f.facts.Service)
		})
	}
}
