package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/alecthomas/kong"
)

// The exit codes; doc.go explains them.
const (
	exitOK      = 0
	exitFailed  = 1
	exitUsage   = 2
	exitRefused = 3
	exitPerson  = 4
	exitHeld    = 5
	exitPartly  = 6
)

// defaultSite is the default of --site.
const defaultSite = "site.yaml"

// globals has the flags that every command takes.
type globals struct {
	Site    string        `help:"Site file, which describes the cluster." placeholder:"FILE" default:"site.yaml"`
	Output  string        `help:"Output format: table, json or yaml." short:"o" enum:"table,json,yaml" default:"table"`
	Actor   string        `help:"Your name in the records. Default: the name of the current user." placeholder:"NAME"`
	NoColor bool          `help:"Print no colors. The environment variable NO_COLOR does the same."`
	Quiet   bool          `help:"Print no progress, only waits of more than 30s." short:"q"`
	Timeout time.Duration `help:"Interrupt the command after this time, such as 90m. Its run can be resumed." placeholder:"TIME"`
}

// commands is the command line's grammar.
type commands struct {
	globals

	Nodes   nodesCmd   `cmd:"" help:"List the nodes: role, power, state, and the run that holds each node."`
	Plan    planCmd    `cmd:"" help:"Show what a rebuild would do, and which data would be lost."`
	Rebuild rebuildCmd `cmd:"" help:"Rebuild nodes, one after the other."`
	Reboot  rebootCmd  `cmd:"" help:"Drain and reboot nodes, one after the other, and return them to service."`
	Status  statusCmd  `cmd:"" help:"List the runs, or show the steps of one run."`
	Explain explainCmd `cmd:"" help:"Explain the state of a run, a step or an error, and what to do next."`
	Resume  resumeCmd  `cmd:"" help:"Resume one unfinished run, or all of them."`
	Cancel  cancelCmd  `cmd:"" help:"Cancel an unfinished run at its next safe point."`
	Upgrade upgradeCmd `cmd:"" help:"Rebuild nodes of all roles with new images, in the order of an upgrade."`
	Rollout rolloutCmd `cmd:"" help:"Rebuild many nodes under a policy."`
	Jobs    jobsCmd    `cmd:"" help:"Create jobs, which are rollouts that continue without this command. Show and control all rollouts."`
	Crus    crusCmd    `cmd:"" help:"Upgrade compute nodes a few at a time, while the others run jobs."`

	Maintenance maintenanceCmd `cmd:"" help:"Drain hosts, run plug-ins on them, and return them to service."`

	PreRebuild     preRebuildCmd     `cmd:"" group:"Single steps:" help:"Prepare the cluster's services for the rebuild of a node."`
	Drain          drainCmd          `cmd:"" group:"Single steps:" help:"Cordon a node and evict its pods, or predict the result."`
	Backup         backupCmd         `cmd:"" group:"Single steps:" help:"Copy a node's irreplaceable files to the backup store."`
	Wipe           wipeCmd           `cmd:"" group:"Single steps:" help:"Erase a node's disks, and leave the node armed. A storage node keeps its OSDs, and is not armed."`
	BootParameters bootParametersCmd `cmd:"" group:"Single steps:" help:"Set the image that a node boots next."`
	Restore        restoreCmd        `cmd:"" group:"Single steps:" help:"Restore a node's files from a backup."`
	Validate       validateCmd       `cmd:"" group:"Single steps:" help:"Run a node's own tests until they pass."`
	Disarm         disarmCmd         `cmd:"" group:"Single steps:" help:"Make a node keep its disks at its next boot."`
	PostRebuild    postRebuildCmd    `cmd:"" group:"Single steps:" help:"Return a rebuilt node to service: configuration, projection, key pods, cordon; on a storage node, Ceph."`
	Uncordon       uncordonCmd       `cmd:"" group:"Single steps:" help:"Return a drained node to service."`
	Power          powerCmd          `cmd:"" group:"Single steps:" help:"Show whether nodes are on, or turn a node on or off."`

	Doctor  doctorCmd  `cmd:"" help:"Check everything that the site file names: services, credentials, host keys, BMCs. Show whether each node may go down, can return, and is back."`
	Bootsrv bootsrvCmd `cmd:"" help:"Serve nodes that boot: kickstart, ZTP, Ignition, installers, packages."`
	Backups backupsCmd `cmd:"" help:"List and verify backups, or unpack one."`
	Check   checkCmd   `cmd:"" help:"Ask a lab whether an invariant of the library was broken."`

	Version    versionCmd    `cmd:"" help:"Print the version."`
	Completion completionCmd `cmd:"" help:"Print the completion script for a shell: source <(ncnctl completion bash)."`
	Complete   completeCmd   `cmd:"" hidden:""`
}

// withoutRacks removes --serial and --per-group from the commands that upgrade nodes: an upgrade has its own groups.
func withoutRacks(k *kong.Kong) error {
	return kong.Visit(k.Model, func(v kong.Visitable, next kong.Next) error {
		if node, ok := v.(*kong.Node); ok && node.Name == "upgrade" {
			node.Flags = slices.DeleteFunc(node.Flags, func(f *kong.Flag) bool { return f.Name == "serial" || f.Name == "per-group" })
		}
		return next(nil)
	})
}

// run carries out the command line, and returns the exit code.
func run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer, env func(string) string) int {
	var grammar commands
	exited := false
	parser, err := kong.New(&grammar,
		kong.Name("ncnctl"),
		kong.Description("Takes the management nodes of a cluster through maintenance."),
		kong.Writers(stdout, stderr),
		kong.Exit(func(int) { exited = true }),
		kong.ConfigureHelp(kong.HelpOptions{Compact: true}),
		kong.PostBuild(withoutRacks),
	)
	if err != nil {
		fmt.Fprintf(stderr, "ncnctl: %v\n", err)
		return exitFailed
	}
	if len(args) == 0 {
		args = []string{"--help"}
	}
	parsed, err := parser.Parse(args)
	switch {
	case exited: // the help was printed
		return exitOK
	case err != nil:
		fmt.Fprintf(stderr, "ncnctl: %s\nnext: %s\n", clean(err.Error()), helpFor(err))
		return exitUsage
	}

	timed := ctx
	if grammar.Timeout > 0 {
		var cancel context.CancelFunc
		timed, cancel = context.WithTimeout(ctx, grammar.Timeout)
		defer cancel()
	}
	a := newApp(grammar.globals, args, stdin, stdout, stderr, env)
	ctx, done := a.watchSignals(timed)
	defer done()
	parsed.BindTo(ctx, (*context.Context)(nil))
	err = parsed.Run(a, parser.Model.Node)
	if err != nil && errors.Is(timed.Err(), context.DeadlineExceeded) {
		a.say("the time of --timeout %v is over", grammar.Timeout)
	}
	return a.report(err)
}

// stopHelp is the help of a command that drives runs. resume is the command that continues them.
func stopHelp(resume string) string {
	return "Ctrl-C or a closed pipe (| head) stops the run. To go on: ncnctl " + resume
}

// helpFor returns the command that prints the help for the command that was used wrongly.
func helpFor(err error) string {
	var parse *kong.ParseError
	if errors.As(err, &parse) && parse.Context != nil && parse.Context.Selected() != nil {
		return "ncnctl " + parse.Context.Selected().Path() + " --help"
	}
	return "ncnctl --help"
}
