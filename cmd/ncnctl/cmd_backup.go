package main

import (
	"context"

	"github.com/ncnkit/lifecycle/ncn"
)

type backupCmd struct {
	hostSelector
	jobFlags
	idFlag
	Path []string `help:"Additional path to back up, relative to /. May be repeated."`
}

// Help shows examples.
func (*backupCmd) Help() string {
	return "The nodes stay in service. Once a new backup is verified, " +
		"the older ones are removed as the site file's retention policy says.\n\n" +
		formatExamples("backup --all", "backup ncn-w001 --path etc/wireguard") + pauseHelp
}

// Run backs up the nodes.
func (c *backupCmd) Run(ctx context.Context, a *app) error {
	j := nodeJob{hostSelector: c.hostSelector, jobFlags: c.jobFlags, idFlag: c.idFlag}
	return j.submitSpec(ctx, a, ncn.Spec{Op: ncn.OpBackup, Paths: c.Path})
}

type restoreCmd struct {
	nodeJob
	actionFlag
	acceptFlags
	From backupsFlag `placeholder:"NODE=BACKUP" help:"Backup to restore; 'current' for the node's current files, or 'none'. Default: newest."`
}

// Help shows examples.
func (*restoreCmd) Help() string {
	return "A rebuild restores its backup automatically. This command restores one onto a running node. " +
		"\"ncnctl backups NODE -o wide\" lists the names for --from.\n\n" +
		formatExamples("restore ncn-w001 --dry-run", "restore ncn-w001 --from BACKUP") + pauseHelp
}

// Run restores the files of the nodes.
func (c *restoreCmd) Run(ctx context.Context, a *app) error {
	c.consent = recoveryFlags{From: c.From, acceptFlags: c.acceptFlags}
	return c.submitSpec(ctx, a, ncn.Spec{Op: ncn.OpRestore, Actions: usesOf(c.Action)})
}
