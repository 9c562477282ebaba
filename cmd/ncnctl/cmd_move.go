package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/advice"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/sitefile"
)

type moveCmd struct {
	Node string `arg:"" type:"lowercase" help:"Node to run ncnctl on from now on."`
	Dir  string `placeholder:"PATH" help:"New directory on that node. Default: /var/lib/ncnctl/CLUSTER."`
}

// Help says what is moved.
func (*moveCmd) Help() string {
	return "Copies the journal, known hosts, credentials, keys and any local backup store to another node, " +
		"and verifies the copy. Afterward, jobs can run only from that node, so ncnctl must be installed there.\n\n" +
		formatExamples("move ncn-m002")
}

// Run moves the controller and prints how to continue with the open jobs.
func (c *moveCmd) Run(ctx context.Context, a *app, s *sitefile.Site) error {
	dir := cmp.Or(c.Dir, path.Join("/var/lib/ncnctl", s.File.Cluster))
	err := moveStateToNode(ctx, s, c.Node, dir)
	if errors.Is(err, lifecycle.Unknown) { // an interrupted move can be repeated
		return errorWithAdvice(err, a.formatOriginalCommand())
	}
	if err != nil {
		return err
	}

	err = a.printInOutputFormat(map[string]string{"node": c.Node, "dir": dir}, func() {
		a.stdout.printf("moved to %s:%s", c.Node, dir)
	})
	printAdvice(a.stderr, c.adviseAfterMove(ctx, a, s, dir))
	return err
}

// adviseAfterMove says what the installer needs on the new node, and how to continue the open jobs.
func (c *moveCmd) adviseAfterMove(ctx context.Context, a *app, s *sitefile.Site, dir string) advice.Text {
	var help advice.Text
	switch in := s.File.Installer; {
	case in == nil:
	case in.Netboot != nil:
		const hint = "before a rebuild, point installer.netboot.url in the moved %s, and DHCP, at %s"
		help.Hints = []string{fmt.Sprintf(hint, movedSiteFile, c.Node)}
	default:
		help.Hints = []string{"before a rebuild, install the programs of installer.commands on " + c.Node}
	}

	open, _ := s.Jobs().List(ctx, job.Filter{Open: true}) // advice is optional
	for _, j := range open {
		help.Next = append(help.Next, advice.Command{Line: a.formatSSHNcnctlCommand(c.Node, dir, "continue", j.ID)})
	}
	return help.WithNext(advice.Command{Line: a.formatSSHNcnctlCommand(c.Node, dir, "jobs")})
}

// formatSSHNcnctlCommand returns a command line that runs ncnctl over SSH, for a site that was
// moved.
func (a *app) formatSSHNcnctlCommand(node, dir string, args ...string) string {
	list := []string{"ssh", "-t", node, "ncnctl", "--site"}
	for _, w := range append([]string{path.Join(dir, movedSiteFile)}, a.keepSudoPasswordFlag(args)...) {
		list = append(list, shellJoin([]string{w})) // the remote shell splits the words again
	}
	return shellJoin(list)
}
