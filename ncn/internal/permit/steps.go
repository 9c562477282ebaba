package permit

import (
	"context"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/boot"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

const storeHelp = "Check the backup store, then continue the job."

// GrantStep stores the run's permit.
func (g *Guard) GrantStep() lifecycle.Step {
	return lifecycle.Step{
		ID: stepid.Permit, Effect: lifecycle.Idempotent, Help: storeHelp,
		Summary:      "record the authorization to reinstall " + g.Machine.Node.Name,
		Done:         g.doneAfterRefresh(g.holdsPermit),
		Precondition: step.ChainChecks(g.ConfirmStore, g.checkConsentHolds),
		Do: func(ctx context.Context) error {
			p := *g.Grant
			p.Time = time.Now().UTC()
			p.Grant = g.newest.Serial + 1
			return g.appendWithEvidence(ctx, p)
		},
	}
}

// RecordStep records that the run's permit has reached the stage Erased or Armed.
func (g *Guard) RecordStep(stage Stage) lifecycle.Step {
	summary := "record that " + g.Machine.Node.Name + " has been erased"
	if stage == Armed {
		summary = "record that the next boot reinstalls " + g.Machine.Node.Name
	}
	return lifecycle.Step{
		ID: "record-" + string(stage), Effect: lifecycle.Idempotent, Summary: summary, Help: storeHelp,
		Done: g.doneAfterRefresh(func() bool { return g.holdsPermit() && g.newest.Stage != Granted }),
		Do: func(ctx context.Context) error {
			p := g.newest
			p.Stage = stage
			return g.appendWithEvidence(ctx, p)
		},
	}
}

// RecordIntactStep returns a final step that moves the run's permit from Armed back to Granted. The
// caller must verify that the node is disarmed and has not booted.
func (g *Guard) RecordIntactStep() lifecycle.Step {
	return lifecycle.Step{
		ID: "final-record-intact", Effect: lifecycle.Idempotent, Help: storeHelp,
		Summary: "if the power-on was denied, record that the installation of " + g.Machine.Node.Name + " is intact",
		Done:    g.doneAfterRefresh(func() bool { return !g.holdsPermit() || g.newest.Stage != Armed }),
		Do: func(ctx context.Context) error {
			p := g.newest
			p.Stage = Granted
			return g.appendWithEvidence(ctx, p)
		},
	}
}

// SaveNode stores the state of the Node that the run is about to delete. The run must hold its
// permit.
func (g *Guard) SaveNode(ctx context.Context, node kube.NodeSnapshot) error {
	if err := g.refreshNewest(ctx); err != nil {
		return err
	}
	p := g.newest
	p.Serial++
	p.Record.DeletedNode = &node
	return g.Log.append(ctx, p)
}

// LoadNode returns what SaveNode has last stored in this run, or nil.
func (g *Guard) LoadNode(ctx context.Context) (*kube.NodeSnapshot, error) {
	if g.Grant == nil || lifecycle.InDryRun(ctx) {
		return nil, nil
	}
	if err := g.refreshNewest(ctx); err != nil {
		return nil, err
	}
	return g.Current().Record.DeletedNode, nil
}

// appendWithEvidence appends p after the entry that the step's guard has just read.
func (g *Guard) appendWithEvidence(ctx context.Context, p Permit) (err error) {
	p.Serial = g.newest.Serial + 1
	if !p.Unreachable && g.Machine.CheckSameBoot(ctx) == nil {
		p.LastSeen = time.Now().UTC()
	}
	p.LastFetch, err = g.Log.LastFetch(ctx)
	if err != nil {
		return err
	}
	return g.Log.append(ctx, p)
}

// SpendStep records the run's new installation, which spends the permit.
func (g *Guard) SpendStep() lifecycle.Step {
	return lifecycle.Step{
		ID: "spend-permit", Effect: lifecycle.Idempotent, Help: storeHelp,
		Summary: "record that " + g.Machine.Node.Name + " has been reinstalled",
		Done:    g.doneAfterRefresh(func() bool { return g.newest.Stage == Spent }),
		Do: func(ctx context.Context) error {
			id, err := g.Machine.ReadVerifiedIdentity(ctx)
			if err != nil {
				return err
			}
			if id.Installed == g.newest.Installation {
				return lifecycle.Precondition.Errorf(
					"the node booted its old system instead of a new installation; rebuild it again")
			}
			return g.Log.append(ctx, g.newest.SpentBy(id, g.Job))
		},
	}
}

// AdoptSteps returns the steps that record an installation that came up after its run had ended.
func (g *Guard) AdoptSteps() []lifecycle.Step {
	if g.AdoptedRun == "" {
		return nil
	}

	spend := g.SpendStep()
	spend.ID = "spend-earlier-permit"
	spend.Done = g.doneAfterRefresh(func() bool { return g.newest.Serial > g.Serial })
	if g.NewKey == "" {
		return []lifecycle.Step{spend}
	}

	return []lifecycle.Step{{
		ID: "earlier-host-key", Effect: lifecycle.Idempotent,
		Summary: "store the host key " + boot.SSHKeyFingerprint(g.NewKey) + " of the system installed by run " +
			g.AdoptedRun,
		Help: "Compare the host key with the node's console.",
		Do:   func(ctx context.Context) error { return boot.KeepHostKey(ctx, g.Machine, g.NewKey) },
	}, spend}
}

// doneAfterRefresh returns a Done function that refreshes g.newest and then calls holds.
func (g *Guard) doneAfterRefresh(holds func() bool) func(context.Context) (bool, error) {
	return func(ctx context.Context) (bool, error) {
		if lifecycle.InDryRun(ctx) {
			return false, nil
		}
		if err := g.refreshNewest(ctx); err != nil {
			return false, err
		}
		return holds(), nil
	}
}
