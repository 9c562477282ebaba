package main

import (
	"context"
	"errors"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

// recoveryFlags has the flags that bring a broken node back. Each flag names its nodes.
type recoveryFlags struct {
	Unreachable nodesFlag   `placeholder:"NODE" help:"Erase this node if it does not answer. It gets its last backup."`
	From        backupsFlag `placeholder:"NODE=BACKUP" help:"Its files: a backup, current or none. Default: newest."`
	DestroyOSDs nodesFlag   `name:"destroy-osds" placeholder:"NODE" help:"Destroy its OSDs, once Ceph can spare them."`
	Disk        disksFlag   `placeholder:"NODE=ID" help:"A disk for netboot to erase. Default: those under /."`
}

func (f recoveryFlags) toSpec(op ncn.Op) ncn.Spec {
	return ncn.Spec{Op: op, Unreachable: f.Unreachable, Backup: f.From, DestroyOSDs: f.DestroyOSDs, Disks: f.Disk}
}

// nodesFlag is the value of a repeatable flag that takes a node or a range.
type nodesFlag []string

// Decode adds the nodes of one flag. Package kong calls it.
func (f *nodesFlag) Decode(ctx *kong.DecodeContext) error {
	var list string
	if err := ctx.Scan.PopValueInto("node", &list); err != nil {
		return errors.New("name the node")
	}
	nodes, err := lifecycle.ExpandHosts(list)
	if err == nil && len(nodes) == 0 {
		return errors.New("name the node")
	}
	*f = append(*f, nodes...)
	return err
}

// backupsFlag is the value of --from, by node. A bare BACKUP has the key "" until the command's
// nodes are known: see assignBareBackup.
type backupsFlag map[string]string

// Decode adds the choice of one flag. Package kong calls it.
func (f *backupsFlag) Decode(ctx *kong.DecodeContext) error {
	var text string
	if err := ctx.Scan.PopValueInto("backup", &text); err != nil {
		return err
	}
	node, choice, hasNode := strings.Cut(text, "=")
	if !hasNode {
		node, choice = "", text
	}
	switch {
	case choice == "", hasNode && node == "":
		return errors.New("give NODE=BACKUP")
	case (*f)[node] != "":
		return errors.New("give each node one backup")
	case *f == nil:
		*f = backupsFlag{}
	}
	(*f)[node] = choice
	return nil
}

// assignBareBackup gives a --from without a node to the command's only node.
func assignBareBackup(choices map[string]string, hosts []string) error {
	choice, isBare := choices[""]
	if !isBare {
		return nil
	}
	if len(hosts) != 1 || len(choices) != 1 {
		return lifecycle.Invalid.Errorf("--from %s does not say which node gets the files; give NODE=BACKUP", choice)
	}
	delete(choices, "")
	choices[hosts[0]] = choice
	return nil
}

// disksFlag is the value of --disk, by node. A bare ID has the key "" until the command's nodes are
// known: see assignBareDisks.
type disksFlag map[string][]string

// Decode adds the disk of one flag. Package kong calls it.
func (f *disksFlag) Decode(ctx *kong.DecodeContext) error {
	var text string
	if err := ctx.Scan.PopValueInto("disk", &text); err != nil {
		return err
	}
	node, id, hasNode := strings.Cut(text, "=")
	if !hasNode {
		node, id = "", text
	}
	if id == "" || hasNode && node == "" {
		return errors.New("give ID or NODE=ID, where ID is wwn-WWN or serial-SERIAL")
	}
	if *f == nil {
		*f = disksFlag{}
	}
	(*f)[node] = append((*f)[node], id)
	return nil
}

// assignBareDisks gives each --disk without a node to the command's only node.
func assignBareDisks(disks map[string][]string, hosts []string) error {
	ids, isBare := disks[""]
	if !isBare {
		return nil
	}
	if len(hosts) != 1 || len(disks) != 1 {
		return lifecycle.Invalid.Errorf("--disk %s does not say which node has the disk; give NODE=ID", ids[0])
	}
	delete(disks, "")
	disks[hosts[0]] = ids
	return nil
}

type rollbackCmd struct {
	rollingJob
	Recovery recoveryFlags `embed:"" group:"Recovery:"`

	Configuration string `placeholder:"NAME" help:"CFS configuration to set with the image. Default: unchanged."`
}

// Help shows examples.
func (*rollbackCmd) Help() string {
	return "A node gets the image that it ran before its last change of image. Of several nodes, those that the " +
		"newest change has not reached are left alone.\n\n" + formatExamples(
		"rollback ncn-w001 --dry-run",
		"rollback ncn-w001 --unreachable ncn-w001",
	) + stopHelp
}

// Run rebuilds the nodes with their earlier images.
func (c *rollbackCmd) Run(ctx context.Context, a *app) error {
	spec := c.Recovery.toSpec(ncn.OpRollback)
	spec.Configuration = c.Configuration
	return c.submitRollingSpec(ctx, a, spec)
}

// suggestRefusalOverrides returns the commands that answer a refusal which needs a person's
// decision.
func (a *app) suggestRefusalOverrides(err error) (next []string) {
	if errors.Is(err, ncn.ErrNewBackupStore) {
		return []string{a.suggestInitStore()}
	}
	if silent, ok := errors.AsType[*ncn.UnreachableError](err); ok {
		harmless := a.suggestPowerOn(silent.Node)
		switch {
		case silent.NeedsAccessRepair():
			return []string{a.formatNcnctlCommand("doctor") + "   # says how to repair the access to each node"}
		case silent.MayBeInstalled:
			harmless = a.formatNcnctlCommand("show", silent.Node) + "   # wait until it is up, then continue its job"
		case silent.Alive:
			harmless = a.formatNcnctlCommand("doctor")
		}
		return []string{harmless, formatWithConsent(a.args, "--unreachable", silent.Node) + lossRemark}
	}
	if risk, ok := errors.AsType[*ncn.OSDRiskError](err); ok {
		if !risk.Destroyed {
			next = append(next, a.formatNcnctlCommand("power", "on", risk.Node, "--force", "disks-checked")+
				"   # only if its console shows both system disks")
		}
		if !risk.IsRestart {
			next = append(next, formatWithConsent(a.args, "--destroy-osds", risk.Node)+
				"   # destroys its OSDs, once Ceph can spare them")
		}
		return next
	}
	if choice, ok := errors.AsType[*ncn.DiskChoiceError](err); ok { // a person must choose among the candidates
		return []string{formatWithConsent(withoutChoice(a.args, "--disk", choice.Node), "--disk", choice.Node+"=ID") +
			"   # replace ID; each named disk loses all data"}
	}
	if errors.Is(err, ncn.ErrDisksNotEnforced) {
		return []string{formatWithConsent(a.args, "--waive", "kept-disks=REASON") +
			"   # only if the installer spares the other disks, or their data may be lost"}
	}
	choice, ok := errors.AsType[*ncn.BackupChoiceError](err)
	if !ok {
		return nil
	}
	args := withoutChoice(a.args, "--from", choice.Node)
	for _, from := range choice.Candidates[:min(len(choice.Candidates), 2)] {
		command := formatWithConsent(args, "--from", choice.Node+"="+from)
		if from == ncn.NoFiles {
			command += "   # the node gets none of its files back"
		}
		next = append(next, command)
	}
	return next
}

const lossRemark = "   # loses all changes since its last backup"

func (a *app) suggestPowerOn(node string) string {
	return a.formatNcnctlCommand("power", "on", node) + "   # try this first: a node that answers loses nothing"
}

// formatWithConsent returns a command line with further consent. The line has no --confirm, because
// the user has confirmed less.
func formatWithConsent(args []string, consent ...string) string {
	words := []string{"ncnctl"}
	for i := 0; i < len(args); i++ {
		switch {
		case args[i] == "--confirm":
			i++
		case !strings.HasPrefix(args[i], "--confirm="):
			words = append(words, args[i])
		}
	}
	return shellJoin(append(words, consent...))
}

// withoutChoice returns the arguments without each use of a flag, --from or --disk, that applies to
// a node.
func withoutChoice(args []string, flag, node string) (rest []string) {
	isForNode := func(value string) bool { return !strings.Contains(value, "=") || strings.HasPrefix(value, node+"=") }
	for i := 0; i < len(args); i++ {
		value, isJoined := strings.CutPrefix(args[i], flag+"=")
		switch {
		case isJoined && isForNode(value):
		case args[i] == flag && i+1 < len(args) && isForNode(args[i+1]):
			i++
		default:
			rest = append(rest, args[i])
		}
	}
	return rest
}
