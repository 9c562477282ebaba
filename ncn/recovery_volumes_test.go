package ncn_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestChoiceOfFilesNamesTheVolumesThatItLeavesInTheBackup(t *testing.T) {
	for _, choice := range []string{ncn.CurrentFiles, ncn.NoFiles, "backup without the volume", "backup with it"} {
		runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
			backUpOnAllNodes(n.site, provisionerDir)
			backUp := func() string {
				require.NoError(n, ncn.Backup(n.Context(), n.host()))
				prefix, err := n.site.FindBackup(n.Context(), n.name)
				require.NoError(n, err)
				return prefix
			}
			from := map[string]string{choice: choice}
			from["backup without the volume"] = backUp()
			addVolumeWithTable(n, n.m, "db", claimDir)
			from["backup with it"] = backUp()
			n.failJobAt("restore", n.spec())
			n.writeOwnFile("written to the new system")

			err := n.updateJob(n.spec().WithConsent(choosing(n.name, from[choice])))
			if choice != "backup with it" {
				requireAsks(n, err, "volume:db")
				requireAsks(n, n.rebuild(ncn.FromBackup(from[choice])), "volume:db")
				err = n.followAdvice()
			}
			require.NoError(n, err, choice)
			require.Equal(n, 2, n.m.Generation())
		})
	}
}

func TestAcceptedLossOfASilentNodeEndsWhenTheNodeHasServed(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		addVolumeWithTable(n, n.m, "db", claimDir)
		spec := n.prepareDeadNode().WithConsent(accepting(n.name, "volume:db")).WithConsent(unreachable(n.name))
		n.failJobAt("bmc-check", spec)
		n.serveAndDie()
		requireAsks(n, n.continueJob(), "unreachable", "volume:db")
		requireAsks(n, n.updateJob(spec), "volume:db")
		require.Equal(n, 1, n.m.Generation())
		require.NoError(n, n.followAdvice())
	})
}

func TestAcceptedLossOfASilentNodeEndsWhenTheNodeAnswersHalfBuilt(t *testing.T) {
	runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
		p.reinstallWithoutRestore()
		addVolumeWithTable(t, p.machine, "db", claimDir)
		p.crashNode()
		spec := rebuildOf(p.name).WithConsent(accepting(p.name, "volume:db")).WithConsent(unreachable(p.name))
		spec.Image = &ncn.ImageRef{Path: "boot-images", Version: goodImageID} // else the job only finishes the node
		jobs, id := p.failJobAt("bmc-check", spec)
		p.mustRunVerbs(ncn.PowerOn)
		time.Sleep(time.Hour)
		generation := p.machine.Generation()

		requireAsks(t, p.continueJob(jobs, id), "volume:db")
		require.Equal(t, generation, p.machine.Generation())
		require.NoError(t, jobs.Update(t.Context(), id, specsAdvisedFor(t, jobs, id, job.RemedyUpdate)[0]))
		require.NoError(t, jobs.Drive(t.Context(), id))
	})
}

func TestNodeDoesNotReturnWhileItsVolumeIsOnlyInTheBackup(t *testing.T) {
	for _, restores := range []bool{true, false} {
		runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
			backUpOnAllNodes(p.site, provisionerDir)
			addVolumeWithTable(t, p.machine, "db", claimDir)
			p.mustRunVerbs(ncn.PreRebuild, ncn.Drain, ncn.Wipe, ncn.Reboot, ncn.PostRebuild)
			requireAsks(t, p.runVerb(ncn.PostRebuildKube), "volume:db")
			if restores {
				p.mustRunVerbs(ncn.Restore, ncn.PostRebuildKube)
			} else {
				require.NoError(t, p.runVerb(ncn.PostRebuildKube, acceptVolume()))
			}
			require.Empty(t, p.Check())
		})
	}
}

func TestAcceptedLossEndsWhenANodeServesOnWithoutAnswering(t *testing.T) {
	runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
		addVolumeWithTable(t, p.machine, "db", claimDir)
		p.mustRunVerbs(ncn.Backup)
		otherKey := []string{p.Machine("ncn-w001").PublicHostKey()}
		require.NoError(t, p.Exec().KeepHostKeys(t.Context(), lifecycle.Node{Name: p.name}, otherKey))
		spec := rebuildOf(p.name).WithConsent(accepting(p.name, "volume:db")).WithConsent(unreachable(p.name))
		jobs, id := p.failJobAt("bmc-check", spec)
		time.Sleep(24 * time.Hour)
		requireAsks(t, p.continueJob(jobs, id), "unreachable", "volume:db")
	})
}

func TestNewJobTakesTheAnswerForAHalfBuiltNode(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		n.failJobAt("restore", n.spec())
		addVolumeWithTable(n, n.m, "db", claimDir)
		jobs := newJobService(n.site)
		requireAsks(n, jobs.Run(n.Context(), n.spec(), job.WithID("new")), "volume:db")
		require.NoError(n, jobs.Update(n.Context(), "new", n.spec().WithConsent(accepting(n.name, "volume:db"))))
		require.NoError(n, jobs.Drive(n.Context(), "new"))
	})
}
