package main

import (
	"cmp"
	"context"
	"io"
	"os"
	"strings"
	"time"

	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/maintenance"
)

// maintenanceCmd has the commands about maintenance sessions.
type maintenanceCmd struct {
	Create   maintenanceCreateCmd   `cmd:"" help:"Create a maintenance session. It runs in ncnctl jobs serve or in the server."`
	List     maintenanceListCmd     `cmd:"" help:"List the maintenance sessions, oldest first."`
	Get      maintenanceGetCmd      `cmd:"" help:"Print the state of a maintenance session."`
	Detail   maintenanceDetailCmd   `cmd:"" help:"Show the steps of a maintenance session."`
	Watch    maintenanceWatchCmd    `cmd:"" help:"Follow a maintenance session until it ends."`
	Update   maintenanceUpdateCmd   `cmd:"" help:"Change a failed session, and continue it."`
	Continue maintenanceContinueCmd `cmd:"" help:"Continue a failed session at the step that failed."`
	Delete   maintenanceDeleteCmd   `cmd:"" help:"Cancel a maintenance session, and remove it from the list. Its hosts return to service."`
}

// withSessions calls f with the maintenance sessions of the site. what names the command in an error.
func (a *app) withSessions(what string, f func(s *site.Site, sessions *maintenance.Service) error) error {
	s, err := a.open()
	if err != nil {
		return err
	}
	defer s.Close()
	return failed(what, f(s, a.jobs(s, nil).Sessions))
}

// sessionFile has the argument and the flags of commands that read a session from a file.
type sessionFile struct {
	File string `arg:"" name:"file" help:"YAML or JSON file with the fields of the API: hosts, actions, metadata, maintenance_at, workflow, download. - means standard input."`
	confirmingAll
}

// sessionExample is a valid file for a session.
const sessionExample = `hosts: [ncn-w001, ncn-w002]     # in this order; [] means all workers
actions:
- {plugin: reboot, type: host}  # host: on each host; pre, post: once
metadata: {reason: firmware}    # for the plug-ins
`

// Help shows a valid file.
func (*sessionFile) Help() string {
	return "A valid file:\n\n    " + strings.ReplaceAll(strings.TrimSpace(sessionExample), "\n", "\n    ") +
		"\n\nPlug-ins: reboot, rebuild, and those that the site file names in maintenance.plugins or maintenance.programs. " +
		"To begin later, add a time in UTC, such as maintenance_at: 2030-01-31 20:00:00."
}

// merge puts the fields of the file into a session, checks the session, and asks the user to confirm the hosts. An empty list of hosts means all
// workers.
func (c *sessionFile) merge(ctx context.Context, a *app, s *site.Site, sessions *maintenance.Service, m *maintenance.Session) error {
	var text []byte
	var err error
	if c.File == "-" {
		text, err = io.ReadAll(a.stdin)
	} else {
		text, err = os.ReadFile(c.File)
	}
	if err == nil {
		text, err = yaml.YAMLToJSONStrict(text)
	}
	if err != nil {
		return refuse("", "the session cannot be read: %w", err)
	}
	if err := m.Merge(text); err != nil {
		return err
	}
	if err := sessions.Check(ctx, *m); err != nil {
		return err
	}
	if m.Hosts != nil && len(m.Hosts) == 0 {
		nodes, err := s.NCN.Inventory.Nodes(ctx)
		if err != nil {
			return err
		}
		for _, n := range nodes {
			if n.Role == lifecycle.Worker {
				m.Hosts = append(m.Hosts, n.Name)
			}
		}
	}
	if err := c.check(m.Hosts); err != nil {
		return err
	}
	a.say("Cluster: %s", clean(s.File.Cluster))
	a.say("Maintain %d hosts: %s", len(m.Hosts), clean(strings.Join(m.Hosts, ", ")))
	if m.At.After(time.Now()) {
		a.say("Not before %s", stamp(m.At.Time))
	}
	for _, kind := range []string{maintenance.Pre, maintenance.Host, maintenance.Post} {
		var plugins []string
		for _, action := range m.Actions {
			if action.Type == kind {
				plugins = append(plugins, action.Plugin)
			}
		}
		if len(plugins) > 0 {
			a.say("Actions of type %s: %s", kind, clean(strings.Join(plugins, ", ")))
		}
	}
	a.say("Each host is drained first, and returns to service.")
	return c.pass(ctx, a, "maintain", s.File.Cluster, m.Hosts)
}

type maintenanceCreateCmd struct{ sessionFile }

// Run shows the hosts, asks the user to confirm them, and creates the session.
func (c *maintenanceCreateCmd) Run(ctx context.Context, a *app) error {
	return a.withSessions("create a session", func(s *site.Site, sessions *maintenance.Service) error {
		m := maintenance.Session{State: "MAINTENANCE", Workflow: "default", At: maintenance.Time{Time: time.Now().UTC()}, Metadata: map[string]any{}}
		if err := c.merge(ctx, a, s, sessions, &m); err != nil {
			return err
		}
		id, err := sessions.Create(ctx, m)
		if err != nil {
			return err
		}
		return a.createdSession("maintenance", id)
	})
}

type maintenanceUpdateCmd struct {
	sessionID
	sessionFile
}

// Run changes those fields of the session that the file has.
func (c *maintenanceUpdateCmd) Run(ctx context.Context, a *app) error {
	return a.withSessions("update "+c.ID, func(s *site.Site, sessions *maintenance.Service) error {
		err := sessions.Update(ctx, c.ID, func(m *maintenance.Session) error { return c.merge(ctx, a, s, sessions, m) })
		if err == nil {
			a.continues(c.ID)
		}
		return err
	})
}

func (a *app) continues(id string) {
	a.say("the session continues at the step that failed, in ncnctl jobs serve or in the server; to follow it: %s", a.command("maintenance", "watch", id))
}

type maintenanceContinueCmd struct{ sessionID }

// Run reopens the session.
func (c *maintenanceContinueCmd) Run(ctx context.Context, a *app) error {
	return a.withSessions("continue "+c.ID, func(_ *site.Site, sessions *maintenance.Service) error {
		err := sessions.Continue(ctx, c.ID)
		if err == nil {
			a.continues(c.ID)
		}
		return err
	})
}

type maintenanceListCmd struct{}

// Run lists the sessions that any program created.
func (c *maintenanceListCmd) Run(ctx context.Context, a *app) error {
	return a.withSessions("list the sessions", func(_ *site.Site, sessions *maintenance.Service) error {
		ids, damaged := sessions.List(ctx)
		list := []maintenance.Detail{}
		rows := [][]string{{"SESSION", "STATE", "HOSTS", "BEGINS", "WHAT"}}
		for _, id := range ids {
			d, err := sessions.Detail(ctx, id)
			if err != nil {
				damaged = cmp.Or(damaged, err)
				continue
			}
			list = append(list, d)
			rows = append(rows, []string{id, d.State, some(d.Session.Hosts), stamp(d.Session.At.Time), cmp.Or(d.Message, "-")})
		}
		switch {
		case a.Output != "table":
			return cmp.Or(a.data(map[string]any{"sessions": list}), damaged)
		case len(list) == 0:
			a.say("no sessions")
		default:
			table(a.stdout, rows, a.states)
		}
		return damaged
	})
}

type maintenanceGetCmd struct{ sessionID }

// Run prints the state in the API's words.
func (c *maintenanceGetCmd) Run(ctx context.Context, a *app) error {
	return a.withSessions("session "+c.ID, func(_ *site.Site, sessions *maintenance.Service) error {
		state, err := sessions.Get(ctx, c.ID)
		if err != nil {
			return err
		}
		if a.Output != "table" {
			return a.data(map[string]string{"state": state})
		}
		_, err = io.WriteString(a.stdout, state+"\n")
		return err
	})
}

type maintenanceDetailCmd struct{ sessionID }

// Run shows the steps of the session.
func (c *maintenanceDetailCmd) Run(ctx context.Context, a *app) error {
	return a.withSessions("session "+c.ID, func(_ *site.Site, sessions *maintenance.Service) error {
		d, err := sessions.Detail(ctx, c.ID)
		if err != nil {
			return err
		}
		return a.showSession(d)
	})
}

func (a *app) showSession(d maintenance.Detail) error {
	if a.Output != "table" {
		return a.data(d)
	}
	rows := [][]string{{"HOST", "STEP", "STATE", "TIME", "WHAT"}}
	for _, p := range d.Parts {
		place := cmp.Or(p.Host, p.Type+" actions")
		if len(p.Steps) == 0 {
			rows = append(rows, []string{place, "-", cmp.Or(string(p.Outcome), "waits"), "-", cmp.Or(p.Message, "-")})
		}
		for _, step := range p.Steps {
			state := cmp.Or(string(step.Outcome), "-")
			if step.Begun {
				state = "begun"
			}
			lines := strings.Split(cmp.Or(step.Message, step.Summary, "-"), "\n")
			rows = append(rows, []string{place, step.ID, state, stamp(step.Time), lines[0]})
			for _, line := range lines[1:] { // the output of a script
				rows = append(rows, []string{"", "", "", "", "| " + line})
			}
		}
	}
	_, err := io.WriteString(a.stdout, clean(strings.TrimSuffix("Session "+d.ID+": "+d.State+": "+d.Message, ": "))+"\n\n")
	table(a.stdout, rows, a.states)
	return err
}

type maintenanceWatchCmd struct{ sessionID }

// Run follows the session to its end. If the session fails, Run returns an error.
func (c *maintenanceWatchCmd) Run(ctx context.Context, a *app) error {
	return a.withSessions("session "+c.ID, func(s *site.Site, sessions *maintenance.Service) error {
		if _, err := sessions.Get(ctx, c.ID); err != nil {
			return err
		}
		v, err := a.follow(ctx, s, c.ID, func(*rolloutView) {})
		if err != nil {
			return failed("watch "+c.ID, err, a.command("maintenance", "watch", c.ID))
		}
		d, err := sessions.Detail(ctx, c.ID)
		if err != nil {
			return err
		}
		if err := a.showSession(d); err != nil || v.State == lifecycle.Done {
			return err
		}
		return &failure{what: "session " + c.ID, err: v.err(), next: []string{a.command("maintenance", "continue", c.ID)}}
	})
}

type maintenanceDeleteCmd struct {
	sessionID
	because
}

// Run ends and hides the session. If no process drives the session, Run ends the session here.
func (c *maintenanceDeleteCmd) Run(ctx context.Context, a *app) error {
	return a.withSessions("delete "+c.ID, func(s *site.Site, _ *maintenance.Service) error {
		return a.deleteJob(ctx, s, c.ID, func(j *site.Jobs) error { return j.Sessions.Delete(ctx, c.ID, a.Actor, c.Because) })
	})
}
