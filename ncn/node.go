package ncn

import (
	"cmp"
	"context"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/ncn/internal/boot"
	"github.com/ncnkit/lifecycle/ncn/internal/disk"
	"github.com/ncnkit/lifecycle/ncn/internal/docs"
	"github.com/ncnkit/lifecycle/ncn/internal/files"
	"github.com/ncnkit/lifecycle/ncn/internal/gate"
	"github.com/ncnkit/lifecycle/ncn/internal/goss"
	"github.com/ncnkit/lifecycle/ncn/internal/kubenode"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/platform"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// nodeComponents holds the components that the runbooks of all roles use. Each component has only
// its own transports and facts. A runbook must not use a component whose transports its procedure
// does not require.
type nodeComponents struct {
	state      recoveryState
	machine    machine.Machine
	outage     gate.Outage // for a plan without a drain; plans with a drain use drain.Outage
	kube       kubenode.Node
	drain      kubenode.Drain
	services   kubenode.Services
	files      files.Backup
	disks      disk.Wiper
	params     boot.Params
	bmc        boot.BMC
	restart    *boot.Restart
	returnGate boot.ReturnGate
	docs       docs.Installer
	tests      *goss.Validator // nil if the plan runs no tests
	platform   platform.Node
	hasBSS     bool

	rejoin        lifecycle.Step
	configuration []lifecycle.Step // sets the node's CFS configuration, if the spec has one
	isEndedDrain  func(ctx context.Context, run string) bool

	backupBeforeErasing lifecycle.Step
	checkSaved          step.Check // refuses to erase unless the backup has the files, labels and taints
}

// newNodeComponents connects the components to the site and the facts, without I/O.
func (p *planner) newNodeComponents() nodeComponents {
	s, f := p.site, p.facts
	m, reinstalls := f.newMachine(s), p.spec.Op == OpRebuild
	installs := f.installsSystem(p.spec.Op) && !f.UpToDate
	bootTimeout := cmp.Or(time.Duration(p.spec.BootTimeoutSeconds)*time.Second, s.Timeouts.bootTimeout())
	n := nodeComponents{
		state:    f.recoveryState,
		machine:  m,
		outage:   gate.NewOutage(s.newSafetyGates(p.spec.Drain), f.Node, bootTimeout),
		kube:     kubenode.Node{API: s.Kube, Machine: m, Snapshot: f.Kube, CordonedByRun: f.CordonedByRun},
		services: p.newKubeServices(),
		files:    p.newBackup(),
		disks:    disk.Wiper{Machine: m, Selection: f.Selection},
		params:   p.newBootParams(),
		bmc:      s.newBMC(p.spec.Op, &f),
		docs:     docs.Installer{Machine: m, Path: p.spec.Docs, File: f.Docs, Reinstalls: reinstalls},
		tests:    p.newGossValidator(),
		platform: p.newPlatformNode(),
		hasBSS:   !f.NoBSS,

		configuration: p.cfsConfigurationSteps(),
		isEndedDrain:  func(ctx context.Context, run string) bool { return s.kindOfEndedRun(ctx, run) == OpDrain.Kind() },
	}
	if f.LacksFiles {
		n.docs.ReadSaved = n.files.ReadFile
	}
	n.backupBeforeErasing = n.files.BackupStep(p.checkBackupStateUnchanged, p.checkLabelsUnchanged)
	n.checkSaved, n.kube.MayRemove = step.ChainChecks(n.files.CheckReadableAndCurrent, p.checkLabelsUnchanged),
		p.checkLabelsUnchanged
	if f.Finishes {
		n.kube.Snapshot.UID = "" // the plan removes no Node
	}
	if s.Power != nil && (f.Node.BMC != "" || reinstalls) {
		n.kube.IsOff = n.bmc.IsOff
	}
	n.rejoin = n.kube.RejoinAndRestoreLabelsStep(reinstalls || f.NewNode || f.hasPendingAction())
	n.drain = kubenode.Drain{
		Node: n.kube, Outage: n.outage.WithDrain(), Services: n.services,
		Policy: p.spec.Drain.policyOrDefault(), Timeout: p.spec.Drain.timeoutOrDefault(s.Timeouts.Drain),
		GoesDown: p.spec.Op.takesOutAndReturnsNode(), RemovesNode: reinstalls && !f.UpToDate,
	}
	n.restart = &boot.Restart{
		Machine: m, BMC: n.bmc, BSS: s.BSS, SettleTime: s.settleTime(), Timeout: bootTimeout,
		LastFetch: f.LastFetch, Image: f.nextImage(p.spec.Image), HostKey: f.HostKey,
		Installs: f.Previous != nil && installs, MustErase: f.Unreachable,
	}
	if n.restart.MayCutPower = n.outage.CanSpare; n.drain.GoesDown {
		n.restart.MayCutPower = n.drain.Outage.CanSpare
	}
	if reinstalls && f.Node.Role != lifecycle.Storage {
		n.restart.WhileBooting = n.kube.NewEarlyCordon()
	}
	if f.bootsFromDisk(p.spec.Op) {
		n.restart.Image, n.restart.FromDisk = "", true
	}
	n.returnGate = boot.ReturnGate{
		Params: n.params, BMC: n.bmc, Inventory: s.Inventory, Kube: s.Kube,
		Installs: installs, Unreachable: f.Unreachable,
	}
	if s.IMS != nil {
		n.returnGate.ImageName = s.IMS.ImageName
	}
	return n
}

func (p *planner) newKubeServices() kubenode.Services {
	return kubenode.Services{
		API: p.site.Kube, Machine: p.facts.newMachine(p.site), Inventory: p.site.Inventory,
		CFS: p.site.CFS, CPS: p.site.CPS, UsesCFS: p.facts.usesOptionalTransport(viaCFS),
		UsesCPS: p.facts.usesOptionalTransport(viaCPS),
		Images:  p.facts.Images, Projections: p.facts.Projections, IsHalfBuilt: p.facts.HalfBuilt,
		WaivesPostgres: p.site.isWaived(waivePostgres), WaivesCFS: p.site.isWaived(waiveConfiguration),
		MayHaveRunSince: func(ctx context.Context, node string, since time.Time) bool {
			return mayHaveRunSince(ctx, p.site.Journal, node, since)
		},
	}
}

func (p *planner) newBackup() files.Backup {
	s, f := p.site, p.facts
	b := files.Backup{
		Machine: f.newMachine(s), Store: s.Backups, Options: s.BackupOptionsOf(f.Node),
		Prefix: f.Backup, Record: f.Record, Source: f.Source, Installs: f.LacksFiles || p.spec.Op == OpRebuild,
		Info:              backup.Info{Host: f.Node.Name, XName: f.Node.XName, Run: f.Plan, Created: f.Planned},
		HasExplicitSource: f.SourceIsChosen,
		Prune:             func(ctx context.Context) error { return s.removeOldBackups(ctx, f) },
	}
	if f.Finishes {
		b.Prefix = ""
	}
	return b
}

func (p *planner) newBootParams() boot.Params {
	f := p.facts
	params := boot.Params{
		Machine: p.facts.newMachine(p.site), Image: p.spec.Image, GlobalData: p.spec.GlobalData,
		MayArm:  p.spec.Op == OpRebuild && !f.Finishes && !f.UpToDate,
		Running: boot.System{Wiped: f.Wiped, LiveDir: f.LiveDir, RunningImage: f.RunningImage},
	}
	if !f.NoBSS {
		params.BSS = p.site.BSS
	}
	return params
}

func (p *planner) newGossValidator() *goss.Validator {
	op := p.spec.Op
	isRequested := p.spec.Validate != nil || op == OpValidate && len(p.facts.Checks) == 0
	if !isRequested && !p.facts.usesOptionalTransport(viaGoss) {
		return nil
	}
	args := *cmp.Or(p.spec.Validate, &ValidateArgs{})
	keepsSystem := op.isRebootOrMaintain() || op == OpUncordon
	if keepsSystem && len(args.Suites) == 0 { // docs-csm, Reboot_NCNs.md
		args.Suites = []string{"ncn-healthcheck-" + string(p.facts.Node.Role)}
	}
	return &goss.Validator{
		Machine: p.facts.newMachine(p.site), Checks: p.site.Goss, Credentials: p.site.Credentials,
		Suites: args.Suites, RetryWindow: args.retryWindow(p.site.Timeouts.Validation), Report: p.report,
		Kube:   p.site.Kube,
		Waiver: func(title string) string { return p.spec.Waive[waiveTest+title] },
	}
}
