package ncn

import (
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/ncn/internal/boot"
	"github.com/ncnkit/lifecycle/ncn/internal/disk"
	"github.com/ncnkit/lifecycle/ncn/internal/files"
	"github.com/ncnkit/lifecycle/ncn/internal/gate"
	"github.com/ncnkit/lifecycle/ncn/internal/kubenode"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// nodeComponents holds the components that the runbooks of all roles use. Each component has only
// its own transports and facts. A runbook must not use a component whose transports its procedure
// does not require.
type nodeComponents struct {
	state   recoveryState
	machine machine.Machine
	outage  gate.Outage // for a plan without a drain; plans with a drain use drain.Outage
	kube    kubenode.Node
	drain   kubenode.Drain
	files   files.Backup
	disks   disk.Wiper
	bmc     boot.BMC
	restart *boot.Restart
	install installSteps
	tests   *validator // nil if the plan runs no tests

	rejoin       lifecycle.Step
	isEndedDrain func(ctx context.Context, run string) bool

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
		state:   f.recoveryState,
		machine: m,
		outage:  gate.NewOutage(s.newSafetyGates(p.spec.Drain), f.Node, bootTimeout),
		kube:    kubenode.Node{API: s.Kube, Machine: m, Snapshot: f.Kube, CordonedByRun: f.CordonedByRun},
		files:   p.newBackup(),
		disks:   disk.Wiper{Machine: m, Layout: s.diskLayoutOf(f.Node), Selection: f.Selection},
		bmc:     s.newBMC(p.spec.Op, &f),
		install: p.newInstallSteps(),
		tests:   p.newValidator(),

		isEndedDrain: func(ctx context.Context, run string) bool {
			return s.kindOfEndedRun(ctx, run) == OpDrain.runKind()
		},
	}
	n.backupBeforeErasing = n.files.BackupStep(p.checkBackupStateUnchanged, p.checkLabelsUnchanged)
	n.checkSaved, n.kube.MayRemove = step.ChainChecks(n.files.CheckReadableAndCurrent, p.checkLabelsUnchanged),
		p.checkLabelsUnchanged
	if f.Finishes {
		n.kube.Snapshot.UID = "" // the plan removes no Node
	}
	if s.Power != nil && (f.Node.BMC != "" || reinstalls && !f.NoBMC) {
		n.kube.IsOff = n.bmc.IsOff
	}
	n.rejoin = n.kube.RejoinAndRestoreLabelsStep(reinstalls || f.NewNode || f.hasPendingAction())
	n.drain = kubenode.Drain{
		Node: n.kube, Outage: n.outage.WithDrain(), WaivesPostgres: s.isWaived(waivePostgres),
		Policy: p.spec.Drain.policyOrDefault(), Timeout: p.spec.Drain.timeoutOrDefault(s.Timeouts.Drain),
		GoesDown: p.spec.Op.takesOutAndReturnsNode(), RemovesNode: reinstalls && !f.UpToDate,
	}
	n.restart = &boot.Restart{
		Machine: m, BMC: n.bmc, Installer: n.install, SettleTime: s.settleTime(), Timeout: bootTimeout,
		LastFetch: f.LastFetch, Image: machine.Image(f.nextImage(p.spec.Image)), HostKey: f.HostKey,
		Installs: f.Previous != nil && installs, MustErase: f.Unreachable && s.Platform.Boot != nil,
		IsUnverified: f.PowerNotVerified, Inventory: s.Inventory, IsOutByRun: s.isOutByRun,
	}
	if n.restart.MayCutPower = n.outage.CanSpare; n.drain.GoesDown {
		n.restart.MayCutPower = n.drain.Outage.CanSpare
	}
	if reinstalls && f.Node.Role != lifecycle.Storage {
		n.restart.WhileBooting = n.kube.NewEarlyCordon()
	}
	if f.bootsFromDisk(p.spec.Op) {
		n.restart.Image, n.restart.FromDisk = machine.Image{}, true
	}
	if s.Platform.Boot == nil { // no command line names the image
		n.restart.Image = machine.Image{}
	}
	return n
}

func (p *planner) newBackup() files.Backup {
	s, f := p.site, p.facts
	b := s.newBackup(f.newMachine(s))
	b.Prefix, b.Record = f.Backup, f.Record
	b.Source, b.HasExplicitSource = f.Source, f.SourceIsChosen
	b.Installs = f.LacksFiles || p.spec.Op == OpRebuild
	b.Info = backup.Info{Host: f.Node.Name, XName: f.Node.XName, Run: f.Plan, Created: f.Planned}
	b.Prune = func(ctx context.Context) error { return s.removeOldBackups(ctx, f) }
	if mounts, _ := f.keptMounts(); b.Installs {
		for _, m := range mounts {
			b.Kept = append(b.Kept, strings.TrimPrefix(m.Target, "/"))
		}
	}
	if f.Finishes {
		b.Prefix = ""
	}
	return b
}
