package ncn

import (
	"context"
	"reflect"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn/internal/boot"
	"github.com/ncnkit/lifecycle/ncn/internal/permit"
)

// This file records consent with a job, and takes new consent for a continued job. read_consent.go
// tells whether consent still holds.

// recordSilentNodes looks at the nodes that the spec calls unreachable. Consent for a dead node
// must not cover a node that is repaired later, and then only refuses a login.
func (b *batch) recordSilentNodes(ctx context.Context) (err error) {
	for i, m := range b.members {
		if !slices.Contains(b.spec.Unreachable, m.Host) {
			continue
		}
		p := newPlanner(b.site, b.spec)
		if err := p.findAndSetNode(ctx, m.Host); err != nil {
			return err
		}
		basis := &b.members[i].consentBasis
		if basis.LastFetch, err = b.site.readLastFetch(ctx, m.Host); err != nil {
			return err
		}
		if basis.LastFetch == boot.FetchUnknown || isNil(b.site.Platform.Boot) {
			basis.ConsentAt = time.Now().UTC()
		}
		if silent := p.reader.newMachine().CheckReachable(ctx); silent != nil {
			basis.WasAlive = p.reader.seemsAlive(ctx, silent)
			basis.ChoseForSilentNode = true
		}
	}
	return ctx.Err()
}

// updateConsent is the [job.Definition].Update of a Spec. The job keeps its nodes, their order, and
// its actions and checks.
func updateConsent(ctx context.Context, site *Site, old job.Status, spec *Spec, facts jobFacts) (jobFacts, error) {
	was, err := job.SpecOf[Spec](old)
	if err != nil {
		return facts, err
	}
	now, err := resolveBatchInStore(ctx, site, *spec, facts.Store)
	if err != nil {
		return facts, err
	}
	*spec = now.spec
	if !reflect.DeepEqual(was.withoutDecisions(), spec.withoutDecisions()) {
		return facts, lifecycle.Invalid.Errorf("only unreachable, backup, disks, destroyOSDs and waive of job %s "+
			"can be changed; submit a new job", old.ID)
	}
	for _, m := range now.nodes() {
		at := slices.Index(hostsOf(facts.Members), m.Host)
		if at < 0 {
			continue
		}
		basis := &facts.Members[at].consentBasis
		if choice := spec.Backup[m.Host]; choice != "" && choice != was.WithoutConsent().Backup[m.Host] {
			basis.SerialAtChoice = m.SerialAtChoice
			basis.ChoseForSilentNode = m.ChoseForSilentNode
		}
		if slices.Contains(spec.DestroyOSDs, m.Host) && !slices.Contains(was.DestroyOSDs, m.Host) {
			basis.SerialAtOSDs = m.SerialAtOSDs
			basis.HasLaterConsent = true
		}
		if !slices.Equal(spec.Disks[m.Host], was.Disks[m.Host]) {
			basis.HasLaterConsent = true
		}
		if !slices.Contains(spec.Unreachable, m.Host) {
			continue
		}
		basis.SerialAtConsent = m.SerialAtConsent
		basis.LastFetch = m.LastFetch
		basis.ConsentAt = m.ConsentAt
		basis.WasAlive = m.WasAlive
		basis.HasLaterConsent = true
		if basis.RunsBeforeConsent, err = site.listRunsOfJob(ctx, old.ID, m.Host); err != nil {
			return facts, err
		}
	}
	return facts, nil
}

// recordBackupStore records the store of a new job, and the newest permit of each of its nodes.
func (b *batch) recordBackupStore(ctx context.Context) (err error) {
	if !b.spec.Op.needsBackupStore() {
		return nil
	}
	if b.store, err = b.site.checkBackupStore(ctx, b.store); err != nil || !b.spec.Op.Erases() {
		return err
	}
	serials, err := permit.NewestSerials(ctx, b.site.Backups)
	for i, m := range b.members {
		serial := serials[m.Host]
		b.members[i].consentBasis = consentBasis{SerialAtConsent: serial, SerialAtChoice: serial, SerialAtOSDs: serial}
	}
	return err
}
