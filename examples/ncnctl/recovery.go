package main

import (
	"context"
	"errors"

	"github.com/ncnkit/lifecycle/ncn"
)

// recoveryFlags has the flags that bring a broken node back.
type recoveryFlags struct {
	Unreachable bool   `help:"Erase a node that does not answer. It gets the files of its last backup."`
	From        string `placeholder:"BACKUP" help:"Files for the node: a backup, current or none. Default: its newest."`
	DestroyOSDs bool   `name:"destroy-osds" help:"Destroy the OSDs of a storage node, after Ceph has moved their data."`
}

func (f recoveryFlags) toSpec(op ncn.Op) ncn.Spec {
	return ncn.Spec{Op: op, Unreachable: f.Unreachable, Backup: f.From, DestroyOSDs: f.DestroyOSDs}
}

type rollbackCmd struct {
	rollingJob
	Recovery recoveryFlags `embed:"" group:"Recovery:"`

	Configuration string `placeholder:"NAME" help:"CFS configuration to set with the image. Default: unchanged."`
}

// Help shows examples.
func (*rollbackCmd) Help() string {
	return "A node's backups name the image that it ran before its last change of image.\n\n" + formatExamples(
		"rollback ncn-w001 --dry-run",
		"rollback ncn-w001 --unreachable",
	) + stopHelp
}

// Run rebuilds the nodes with their earlier images.
func (c *rollbackCmd) Run(ctx context.Context, a *app) error {
	spec := c.Recovery.toSpec(ncn.OpRollback)
	spec.Configuration = c.Configuration
	return c.submitRollingSpec(ctx, a, spec)
}

// suggestRefusalOverrides returns the commands that answer a refusal which needs a person's
// decision. command adds flags to the refused command.
func (a *app) suggestRefusalOverrides(err error, command func(flags ...string) string) (next []string) {
	if silent, ok := errors.AsType[*ncn.UnreachableError](err); ok {
		if silent.Alive {
			next = append(next, a.formatNcnctlCommand("doctor"))
		}
		return append(next, command("--unreachable")+"   # loses all changes since its last backup")
	}
	choice, ok := errors.AsType[*ncn.BackupChoiceError](err)
	if !ok {
		return nil
	}
	for _, from := range choice.Candidates[:min(len(choice.Candidates), 2)] {
		next = append(next, command("--from", from))
	}
	return next
}
