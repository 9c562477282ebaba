package ncn_test

import (
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestConsentForOneNodeDoesNotEraseAnother(t *testing.T) {
	runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
		const healthy = "ncn-w003"
		p.mustRunVerbs(ncn.Backup)
		require.NoError(t, ncn.Backup(t.Context(), p.site.Host(healthy)))
		p.crashNode()
		p.site.Observer = func(e lifecycle.Event) {
			if e.Type == lifecycle.EventEnd && e.Node == p.name {
				p.Fail(fakes.Exec.On(healthy).Times(1<<20), lifecycle.Unauthenticated)
			}
		}
		spec := rebuildOf(p.name, healthy)
		spec.Consent = unreachable(p.name)

		var refusal *ncn.ConsentError
		require.ErrorAs(t, p.newJobs().Run(t.Context(), spec), &refusal)
		require.Equal(t, healthy, refusal.Node)
		require.Equal(t, []int{2, 1}, []int{p.machine.Generation(), p.Machine(healthy).Generation()})
	})
}

func TestConsentMustNameAHostOfTheJob(t *testing.T) {
	runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
		for _, consent := range []map[string]ncn.Consent{
			unreachable("ncn-w001"),
			unreachable(""),
			accepting("ncn-s001", ncn.LossOSDs),
			accepting(p.name, ncn.LossOSDs),
			choosing("ncn-w001", ncn.NoFiles),
		} {
			spec := rebuildOf(p.name, "ncn-w003")
			spec.Consent = consent
			require.ErrorIs(t, p.newJobs().Run(t.Context(), spec), lifecycle.Invalid)
		}
		err := ncn.Upgrade(t.Context(), p.site, []string{p.name, "ncn-w003"}, ncn.Unreachable())
		require.ErrorIs(t, err, lifecycle.Invalid)
		require.Empty(t, p.Calls())
	})
}

func TestContinuedJobAsksForConsentAndTakesIt(t *testing.T) {
	runOnKubeRoles(t, func(t *testing.T, p *nodeFixture) {
		p.writeFileNow("mine")
		heal := p.failStep("wait-healthy")
		id := p.submitFailingJob(rebuildOf(p.name))
		heal()
		p.crashNode()

		requireAsks(t, p.continueJob(p.newJobs(), id), "unreachable")
		require.NoError(t, p.followUpdateAdvice(id))
		p.requireInService("mine")
	})
}

func TestConsentHoldsWhileTheNodeIsUnchanged(t *testing.T) {
	runOnKubeRoles(t, func(t *testing.T, p *nodeFixture) {
		p.writeFileNow("mine")
		p.mustRunVerbs(ncn.Backup)
		p.crashNode()
		spec := ncn.Spec{Op: ncn.OpRebuild, Consent: unreachable(p.name)}
		require.NoError(t, p.continueJob(p.failJobAt("power-on", spec)))
		p.requireInService("mine")
	})
}

func TestConsentEndsWithItsInstallation(t *testing.T) {
	for name, step := range map[string]string{"the node was installed": "rejoin", "the node has answered": "drain"} {
		t.Run(name, func(t *testing.T) {
			runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
				p.mustRunVerbs(ncn.Backup)
				if step != "drain" {
					p.crashNode()
				}
				jobs, id := p.failJobAt(step, ncn.Spec{Op: ncn.OpRebuild, Consent: unreachable(p.name)})
				time.Sleep(aMonth)
				p.writeFileNow("newest")
				p.crashNode()

				var refusal *ncn.ConsentError
				require.ErrorAs(t, p.continueJob(jobs, id), &refusal)
				require.Contains(t, refusal.Expired, "unreachable")
				require.Equal(t, "newest", p.readFile())
			})
		})
	}
}

func TestUpdateChangesOnlyDecisions(t *testing.T) {
	runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
		p.crashNode()
		spec := rebuildOf(p.name)
		id := p.submitFailingJob(spec)
		spec.Image = &ncn.ImageRef{Path: "boot-images", Version: goodImageID}
		require.ErrorIs(t, p.newJobs().Update(t.Context(), id, spec), lifecycle.Invalid)
	})
}

func TestPermitNamesWhoAcceptedTheLoss(t *testing.T) {
	runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
		p.mustRunVerbs(ncn.Backup)
		p.crashNode()
		id := p.submitFailingJob(rebuildOf(p.name))
		p.site.Actor = "the night shift"
		require.NoError(t, p.followUpdateAdvice(id))

		entry, err := p.Backups().Get(t.Context(), "ncn-permits/"+p.name+"/00000001.json")
		require.NoError(t, err)
		text, err := io.ReadAll(entry)
		require.NoError(t, err)
		require.Contains(t, string(text), `"acceptedBy":"the night shift"`)
	})
}

func TestConsentForADeadNodeEndsWhenTheNodeServesAgain(t *testing.T) {
	runOnEachRole(t, func(t *testing.T, p *nodeFixture) {
		p.mustRunVerbs(ncn.Backup)
		p.crashNode()
		spec := rebuildOf(p.name)
		spec.Consent = unreachable(p.name)
		id := p.submit(spec)
		turnOn(t, p.Cluster, p.name)
		time.Sleep(aMonth)
		p.Fail(fakes.Exec.On(p.name).Times(1<<20), lifecycle.Unauthenticated)

		var refusal *ncn.ConsentError
		require.ErrorAs(t, p.newJobs().Drive(t.Context(), id), &refusal)
		require.Contains(t, refusal.Expired, "unreachable")
	})
}

func TestConsentEndsWithAnInstallationByHand(t *testing.T) {
	for _, step := range []string{"bmc-check", "boot-device"} {
		runOnWorker(t, "continue/"+step, func(t *testing.T, p *nodeFixture) {
			jobs, id := p.failJobAt(step, p.crashAndConsent())
			installByHand(t, p.Cluster, p.name)
			p.serveForAMonth()
			p.crashNode()
			err := p.continueJob(jobs, id)
			require.Equal(t, "newest", p.readFile(), "job: %v", err)
		})
	}
	runOnWorker(t, "resume", func(t *testing.T, p *nodeFixture) {
		id := p.killJobAfter("bmc-check", p.crashAndConsent())
		installByHand(t, p.Cluster, p.name)
		p.serveForAMonth()
		p.crashNode()
		err := p.newJobs().Drive(t.Context(), id)
		require.Equal(t, "newest", p.readFile(), "job: %v", err)
	})
}

func TestConsentEndsWithARecovery(t *testing.T) {
	runOnWorker(t, "repaired by our own verbs, dies again", func(t *testing.T, p *nodeFixture) {
		jobs, id := p.failJobAt("bmc-check", p.crashAndConsent())
		p.mustRunVerbs(ncn.Reboot, ncn.Backup)
		p.serveForAMonth()
		p.crashNode()
		err := p.continueJob(jobs, id)
		require.Equal(t, "newest", p.readFile(), "job: %v", err)
	})
	runOnWorker(t, "job never ran on it, healthy, refuses login", func(t *testing.T, p *nodeFixture) {
		spec := p.crashAndConsent()
		repairBMC := p.breakBMC()
		id := p.submitFailingJob(spec)
		repairBMC()
		p.mustRunVerbs(ncn.Reboot)
		p.serveForAMonth()
		require.NoError(t, ncn.IsBack(t.Context(), p.site.Host(p.name)))
		p.site.Exec = refusingRunner{p.site.Exec, p.machine}
		err := p.continueJob(p.newJobs(), id)
		require.Equal(t, "newest", p.readFile(), "job: %v", err)
	})
}

func TestChoiceOfFilesIsForOneInstallation(t *testing.T) {
	runOnWorker(t, "none, node has recovered", func(t *testing.T, p *nodeFixture) {
		p.crashNode()
		spec := rebuildOf(p.name)
		spec.Consent = map[string]ncn.Consent{p.name: {Unreachable: true, Backup: ncn.NoFiles}}
		jobs, id := p.failJobAt("bmc-check", spec)
		p.mustRunVerbs(ncn.Reboot)
		p.serveForAMonth()
		err := p.continueJob(jobs, id)
		require.Equal(t, "newest", p.readFile(), "job: %v", err)
	})
	runOnWorker(t, "none, advice for the next installation", func(t *testing.T, p *nodeFixture) {
		p.crashNode()
		spec := rebuildOf(p.name)
		spec.Consent = map[string]ncn.Consent{p.name: {Unreachable: true, Backup: ncn.NoFiles}}
		jobs, id := p.failJobAt("check-validate", spec)
		p.serveForAMonth()
		p.mustRunVerbs(ncn.Backup)
		p.crashNode()
		require.Error(t, p.continueJob(jobs, id))
		err := p.followUpdateAdvice(id) // "loses all changes since its last backup"
		require.Equal(t, "newest", p.readFile(), "job: %v", err)
	})
	runOnWorker(t, "prefix, late boot", func(t *testing.T, p *nodeFixture) {
		spec := p.crashAndConsent()
		b, err := backup.Latest(t.Context(), p.Backups(), p.name)
		require.NoError(t, err)
		spec.Consent[p.name] = ncn.Consent{Unreachable: true, Backup: b.Prefix}
		spec.BootTimeoutSeconds = 100
		id := p.submitFailingJob(spec)
		p.serveForAMonth()
		err = p.continueJob(p.newJobs(), id)
		require.Equal(t, "newest", p.readFile(), "job: %v", err)
	})
}

func TestAnotherRebuildDoesNotFulfillAChoiceOfFiles(t *testing.T) {
	runOnWorker(t, "backup", func(t *testing.T, p *nodeFixture) {
		p.writeFileNow("wanted")
		p.mustRunVerbs(ncn.Backup)
		b, err := backup.Latest(t.Context(), p.Backups(), p.name)
		require.NoError(t, err)
		p.writeFileNow("bad")
		jobs, id := p.failJobAt("bmc-check", ncn.Spec{Op: ncn.OpRebuild, Consent: choosing(p.name, b.Prefix)})
		p.mustRunVerbs(ncn.Rebuild)
		if p.continueJob(jobs, id) == nil {
			require.Equal(t, "wanted", p.readFile())
		}
	})
}

// The other wipe has saved a text that the person who chose could not know.
func TestChoiceOfFilesDoesNotOutlastAWipeByAnotherJob(t *testing.T) {
	for name, interrupt := range map[string]func(*nodeFixture, ncn.Spec) string{
		"failed": func(p *nodeFixture, spec ncn.Spec) string {
			_, id := p.failJobAt("bmc-check", spec)
			return id
		},
		"killed before its backup": func(p *nodeFixture, spec ncn.Spec) string { return p.killJobAfter("safe-to-stop", spec) },
		"killed after its backup":  func(p *nodeFixture, spec ncn.Spec) string { return p.killJobAfter("backup", spec) },
	} {
		for _, op := range []ncn.Op{ncn.OpRebuild, ncn.OpWipe} {
			runOnWorker(t, string(op)+" "+name, func(t *testing.T, p *nodeFixture) {
				p.writeFileNow("chosen")
				p.mustRunVerbs(ncn.Backup, ncn.Drain)
				b, err := backup.Latest(t.Context(), p.Backups(), p.name)
				require.NoError(t, err)
				spec := rebuildOf(p.name)
				spec.Op, spec.Consent = op, choosing(p.name, b.Prefix)
				id := interrupt(p, spec)

				other := p.withOtherJournal()
				p.writeFileNow("newest")
				other.mustRunVerbs(ncn.Wipe)
				for range 2 { // the first resumes the open run, and the second makes a new plan
					require.Error(t, p.continueJob(p.newJobs(), id))
				}
				other.mustRunVerbs(ncn.Rebuild)
				require.Equal(t, "newest", p.readFile())
			})
		}
	}
}

func TestOSDsAreGivenUpForOneInstallation(t *testing.T) {
	runOnNode(t, fakes.CSM16, "ncn-s002", func(t *testing.T, p *nodeFixture) {
		jobs, id := p.failJobAt("check-validate", ncn.Spec{Op: ncn.OpRebuild, Consent: accepting(p.name, ncn.LossOSDs)})
		time.Sleep(aMonth)
		p.crashNode()
		require.Error(t, p.continueJob(jobs, id))
		before := len(p.Calls())
		_ = p.followUpdateAdvice(id) // "loses all changes since its last backup"
		for _, c := range p.Calls()[before:] {
			require.NotEqual(t, "arm", c.By.Step, "the OSDs of the next installation are destroyed")
		}
	})
}
