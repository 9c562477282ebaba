package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// crusCmd has the commands about upgrades of compute nodes.
type crusCmd struct {
	Create  crusCreateCmd  `cmd:"" help:"Create an upgrade session for compute nodes. It runs in ncnctl jobs serve or in the server."`
	List    crusListCmd    `cmd:"" help:"List the upgrade sessions, oldest first."`
	Get     crusGetCmd     `cmd:"" help:"Show the state of an upgrade session: its steps, and the nodes that are out of service or failed."`
	Watch   crusWatchCmd   `cmd:"" help:"Follow an upgrade session until it ends."`
	Pause   crusPauseCmd   `cmd:"" help:"Start no further steps. Running steps continue."`
	Unpause crusUnpauseCmd `cmd:"" help:"End a pause."`
	Delete  crusDeleteCmd  `cmd:"" help:"Cancel an upgrade session, and remove it from the list. Nodes that are booting finish first."`
}

// upgrades returns the upgrade sessions of the site.
func (a *app) upgrades(s *site.Site) (*crus.Sessions, error) {
	jobs := a.jobs(s, nil)
	if jobs.Upgrades == nil {
		return nil, refuse("", "the site file has no slurm: name the node that runs scontrol")
	}
	return jobs.Upgrades, nil
}

// withUpgrades calls f with the upgrade sessions of the site.
func (a *app) withUpgrades(what string, f func(s *site.Site, sessions *crus.Sessions) error) error {
	s, err := a.open()
	if err != nil {
		return err
	}
	defer s.Close()
	sessions, err := a.upgrades(s)
	if err != nil {
		return failed(what, err)
	}
	return f(s, sessions)
}

// crusCreateCmd has the same flags as the command line of the original CRUS.
type crusCreateCmd struct {
	StartingLabel     string `help:"Group of the nodes to upgrade." required:"" placeholder:"GROUP"`
	UpgradingLabel    string `help:"Group for the nodes that are being upgraded. Must be empty." required:"" placeholder:"GROUP"`
	FailedLabel       string `help:"Group for the nodes that fail. Must be empty." required:"" placeholder:"GROUP"`
	UpgradeStepSize   int    `help:"Maximum number of nodes that are upgraded at a time." required:"" placeholder:"N"`
	UpgradeTemplateID string `help:"Name of the boot template." required:"" placeholder:"NAME"`
	confirmingCount
}

// Run shows the nodes, asks, and creates the session.
func (c *crusCreateCmd) Run(ctx context.Context, a *app) error {
	const what = "upgrade compute nodes"
	return a.withUpgrades(what, func(s *site.Site, sessions *crus.Sessions) error {
		session := s.Compute
		session.Spec = crus.Spec{StartingLabel: c.StartingLabel, UpgradingLabel: c.UpgradingLabel, FailedLabel: c.FailedLabel,
			UpgradeStepSize: c.UpgradeStepSize, UpgradeTemplateID: c.UpgradeTemplateID, WorkloadManagerType: "slurm"}
		shown, err := computeNodes(ctx, session)
		if err != nil {
			return failed(what, err)
		}
		a.say("Cluster: %s", clean(s.File.Cluster))
		a.say("Reboot %d compute nodes of the group %s into %s, at most %d at a time: %s", len(shown), c.StartingLabel, clean(c.UpgradeTemplateID),
			c.UpgradeStepSize, some(shown))
		a.say("Each is drained in Slurm first, and rebooted when its jobs have ended.")
		if err := c.passCount(ctx, a, what, s.File.Cluster, len(shown)); err != nil {
			return failed(what, err)
		}
		now, err := computeNodes(ctx, session)
		if err == nil && !slices.Equal(shown, now) {
			err = refuse("", "the group %s has changed since it was shown: try again", c.StartingLabel)
		}
		if err != nil {
			return failed(what, err)
		}
		status, err := sessions.Create(ctx, session.Spec)
		if err != nil {
			return failed(what, err)
		}
		return a.createdSession("crus", status.UpgradeID)
	})
}

// computeNodes checks whether the site can carry out a session, and returns the nodes of the session.
func computeNodes(ctx context.Context, session crus.Session) ([]string, error) {
	r, err := session.Rollout(ctx)
	if err != nil {
		return nil, err
	}
	steps, err := crus.StepNodes(r.Job)
	return slices.Sorted(slices.Values(slices.Concat(steps...))), err
}

// some returns the first names, and the number of the others.
func some(names []string) string {
	const most = 4
	if len(names) <= most {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), len(names)-most)
}

// createdSession prints the ID of a new session.
func (a *app) createdSession(command, id string) error {
	a.say("the session runs in ncnctl jobs serve or in the server; to follow it: %s", a.command(command, "watch", id))
	if a.Output != "table" {
		return a.data(map[string]string{"session": id})
	}
	_, err := fmt.Fprintln(a.stdout, id)
	return err
}

type crusListCmd struct{}

// Run lists the sessions that any program created. If a session cannot be read, Run lists the others and then returns an error.
func (c *crusListCmd) Run(ctx context.Context, a *app) error {
	const what = "list the sessions"
	return a.withUpgrades(what, func(_ *site.Site, sessions *crus.Sessions) error {
		all, damaged := sessions.List(ctx)
		rows := [][]string{{"SESSION", "STATE", "GROUP", "AT A TIME", "TEMPLATE", "LAST"}}
		for _, u := range all {
			last := "-"
			if n := len(u.Messages); n > 0 {
				last = u.Messages[n-1]
			}
			rows = append(rows, []string{u.UpgradeID, u.State, u.StartingLabel, strconv.Itoa(u.UpgradeStepSize), u.UpgradeTemplateID, last})
		}
		var err error
		switch {
		case a.Output != "table":
			err = a.data(map[string]any{"sessions": all})
		case len(all) == 0:
			a.say("no sessions")
		default:
			table(a.stdout, rows, a.states)
		}
		if err != nil {
			return err
		}
		return failed(what, damaged)
	})
}

type sessionID struct {
	ID string `arg:"" name:"session" help:"ID of the session."`
}

// upgradeView is the state of a session, in the form that the commands print.
type upgradeView struct {
	crus.Status
	Paused string        `json:"paused,omitempty"` // by whom and why
	Steps  []upgradeStep `json:"steps"`
	Nodes  []upgradeNode `json:"nodes"` // of steps under way, and those that failed
	Silent string        `json:"silent,omitempty"`

	rollout *rolloutView
}

// upgradeStep is the state of one step.
type upgradeStep struct {
	State string   `json:"state"` // as of a host of a rollout
	What  string   `json:"what,omitempty"`
	Nodes []string `json:"nodes"`
}

// upgradeNode is a node with its present state in the workload manager.
type upgradeNode struct {
	XName  string `json:"xname"`
	Step   int    `json:"step"`
	Failed bool   `json:"failed"` // it is in the failed group
	State  string `json:"state"`
	Reason string `json:"reason,omitempty"`
}

// alike returns the rows of a table of nodes. Nodes with the same step, result, state and reason share one row, because a step
// can have hundreds of nodes.
func (u *upgradeView) alike() (rows [][]string) {
	names := map[upgradeNode][]string{}
	var order []upgradeNode
	for _, n := range u.Nodes {
		name := n.XName
		n.XName = ""
		if names[n] == nil {
			order = append(order, n)
		}
		names[n] = append(names[n], name)
	}
	for _, n := range order {
		result := "-"
		if n.Failed {
			result = "failed"
		}
		rows = append(rows, []string{strconv.Itoa(n.Step), strconv.Itoa(len(names[n])), result, cmp.Or(n.State, "-"), some(names[n]), cmp.Or(n.Reason, "-")})
	}
	return rows
}

// viewUpgrade returns the state of a session and of the session's nodes. v is the state of the session's rollout.
func viewUpgrade(ctx context.Context, s *site.Site, sessions *crus.Sessions, v *rolloutView) (*upgradeView, error) {
	status, err := sessions.Get(ctx, v.Rollout)
	if err != nil {
		return nil, err
	}
	steps, err := crus.StepNodes(v.job)
	if err != nil {
		return nil, err
	}
	u := &upgradeView{Status: status, Paused: v.Paused, Steps: []upgradeStep{}, Nodes: []upgradeNode{}, rollout: v}
	for i, nodes := range steps {
		u.Steps = append(u.Steps, upgradeStep{State: v.Hosts[i].State, What: v.Hosts[i].What, Nodes: nodes})
	}
	if err := u.look(ctx, s.Compute); err != nil { // the session waits for the service too
		u.Silent = reason(err)
	}
	return u, nil
}

// look adds the nodes that are out of service or failed, with their present states.
func (u *upgradeView) look(ctx context.Context, session crus.Session) error {
	failed, err := session.Groups.Members(ctx, u.FailedLabel)
	if err != nil {
		return err
	}
	var ask []string
	for i, step := range u.Steps {
		for _, x := range step.Nodes {
			n := upgradeNode{XName: x, Step: i, Failed: slices.Contains(failed, x)}
			if n.Failed || step.State == string(lifecycle.Open) {
				u.Nodes, ask = append(u.Nodes, n), append(ask, x)
			}
		}
	}
	if len(ask) == 0 {
		return nil
	}
	nodes, err := session.WLM.Nodes(ctx, ask)
	if err != nil {
		return err
	}
	for i, n := range nodes {
		u.Nodes[i].State, u.Nodes[i].Reason = n.State, n.Reason
	}
	return nil
}

// show writes the view for people.
func (u *upgradeView) show(a *app) error {
	if a.Output != "table" {
		return a.data(u)
	}
	fmt.Fprintf(a.stdout, "Session %s: %s\n", u.UpgradeID, u.State)
	fmt.Fprintf(a.stdout, "Nodes of %s to %s, at most %d at a time; those that fail go to %s\n", u.StartingLabel, clean(u.UpgradeTemplateID), u.UpgradeStepSize, u.FailedLabel)
	if u.Paused != "" {
		fmt.Fprintf(a.stdout, "Paused: %s\n", clean(u.Paused))
	}
	if why := u.rollout.why(); why != "" {
		fmt.Fprintf(a.stdout, "No new step starts: %s\n", clean(why))
	}
	fmt.Fprintln(a.stdout)
	rows := [][]string{{"STEP", "NODES", "STATE", "WHAT"}}
	for i, step := range u.Steps {
		rows = append(rows, []string{strconv.Itoa(i), strconv.Itoa(len(step.Nodes)), step.State, step.What})
	}
	table(a.stdout, rows, a.states)
	if u.Silent != "" {
		fmt.Fprintf(a.stdout, "\nThe states of the nodes are not known: %s\n", clean(u.Silent))
	}
	if len(u.Nodes) == 0 {
		return nil
	}
	fmt.Fprintln(a.stdout)
	table(a.stdout, append([][]string{{"STEP", "NODES", "RESULT", "STATE", "WHICH", "REASON"}}, u.alike()...), a.states)
	return nil
}

type crusGetCmd struct{ sessionID }

// Run shows the state of the session.
func (c *crusGetCmd) Run(ctx context.Context, a *app) error {
	return a.withUpgrades("session "+c.ID, func(s *site.Site, sessions *crus.Sessions) error {
		v, err := viewRollout(ctx, s, c.ID, nil)
		if err != nil {
			return failed("session "+c.ID, err, a.command("crus", "list"))
		}
		u, err := viewUpgrade(ctx, s, sessions, v)
		if err != nil {
			return failed("session "+c.ID, err, a.command("crus", "list"))
		}
		return u.show(a)
	})
}

type crusWatchCmd struct{ sessionID }

// Run follows the session to its end, and draws the steps under way with their nodes.
func (c *crusWatchCmd) Run(ctx context.Context, a *app) error {
	what := "session " + c.ID
	return a.withUpgrades(what, func(s *site.Site, sessions *crus.Sessions) error {
		if _, err := sessions.Get(ctx, c.ID); err != nil {
			return failed(what, err, a.command("crus", "list"))
		}
		v, err := a.follow(ctx, s, c.ID, func(v *rolloutView) {
			if !a.screen || a.Quiet {
				return
			}
			u, err := viewUpgrade(ctx, s, sessions, v)
			if err != nil {
				return // the next look may succeed, and the last one tells
			}
			for _, row := range u.alike() {
				v.more = append(v.more, "  "+strings.ReplaceAll(strings.Join(row[1:5], " "), " - ", " "))
			}
		})
		if err != nil {
			return failed(what, err, a.command("crus", "list"))
		}
		u, err := viewUpgrade(ctx, s, sessions, v)
		if err != nil {
			return failed(what, err)
		}
		if err := u.show(a); err != nil {
			return err
		}
		err = v.err()
		if err == nil && v.Counts.Failed > 0 {
			err = lifecycle.Errorf(lifecycle.Internal, "ncnctl", "", "nodes of %d steps failed: to try them again, create a session that starts with the group %s",
				v.Counts.Failed, u.FailedLabel)
		}
		return v.failure(a, what, err)
	})
}

type crusPauseCmd struct {
	sessionID
	because
}

// Run pauses the session.
func (c *crusPauseCmd) Run(ctx context.Context, a *app) error {
	return a.askSession(ctx, "pause", c.ID, "no further step starts; running steps continue", func(ask rollout.Control) error {
		return ask.Pause(ctx, c.Because)
	})
}

type crusUnpauseCmd struct {
	sessionID
	unpausing
}

// Run ends the pause of the session.
func (c *crusUnpauseCmd) Run(ctx context.Context, a *app) error {
	return a.askSession(ctx, "unpause", c.ID, "steps start again", func(ask rollout.Control) error { return ask.Resume(ctx, c.Because) })
}

// askSession sends a request to an upgrade session. For any other job, askSession returns an error.
func (a *app) askSession(ctx context.Context, what, id, follows string, ask func(rollout.Control) error) error {
	return a.withUpgrades(what+" "+id, func(_ *site.Site, sessions *crus.Sessions) error {
		_, err := sessions.Get(ctx, id)
		if err == nil {
			err = ask(sessions.Jobs.Control(id, a.Actor))
		}
		if err != nil {
			return failed(what+" "+id, err, a.command("crus", "list"))
		}
		a.say("requested: %s", follows)
		return nil
	})
}

type crusDeleteCmd struct{ sessionID }

// Run ends and hides the session. If no process drives the session, Run ends the session here.
func (c *crusDeleteCmd) Run(ctx context.Context, a *app) error {
	return a.withUpgrades("delete "+c.ID, func(s *site.Site, _ *crus.Sessions) error {
		return a.deleteJob(ctx, s, c.ID, func(j *site.Jobs) error {
			_, err := j.Upgrades.Delete(ctx, c.ID, a.Actor)
			return err
		})
	})
}
