package main

import (
	"context"
	"errors"
	"io"
	"os"
	"strings"
	"time"

	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/maintenance"
)

type maintainCmd struct {
	hostSelector
	jobFlags
	Plugin    []string          `placeholder:"NAME" help:"Plug-in to run on each node. May be repeated."`
	Set       map[string]string `placeholder:"KEY=VALUE" mapsep:"none" help:"Metadata for the actions of --plugin."`
	NotBefore time.Time         `placeholder:"TIME" help:"Earliest start, such as 2030-01-31T18:00:00Z."`
	File      string            `short:"f" placeholder:"FILE" help:"Session as YAML or JSON; - is standard input."`
}

// Help shows examples, and a valid file.
func (*maintainCmd) Help() string {
	return "Plug-ins: reboot, rebuild, and those of the site file. They run in the order of their names.\n\n" +
		formatExamples("maintain 'ncn-w[001-003]' --plugin patch --set version=2", "maintain --file session.yaml") + `

A session file has the fields of the REST API. Arguments and flags add to them:

    hosts: [ncn-w001, ncn-w002]
    actions:
    - {plugin: reboot, type: host}  # host: on each host; pre, post: once
    metadata: {reason: firmware}` + stopHelp
}

// Validate lets a file stand in for the selection. Package kong calls it.
func (c *maintainCmd) Validate() error {
	switch {
	case c.Role != "" && !c.All:
		return errors.New("--role needs --all")
	case len(c.Set) > 0 && len(c.Plugin) == 0:
		return errors.New("--set needs --plugin")
	case c.File != "" && !c.All:
		return nil
	}
	return c.hostSelector.Validate()
}

// Run submits a maintenance session.
func (c *maintainCmd) Run(ctx context.Context, a *app, s *site.Site) error {
	session, err := c.buildMaintenanceSession(ctx, a, s)
	if err != nil {
		return err
	}
	return a.confirmSubmitAndRun(ctx, c.jobFlags, session, func() (jobReview, error) {
		return jobReview{spec: session, hosts: session.Hosts, describe: func(w io.Writer) {
			printSanitizedLine(w, "Maintain: %s", strings.Join(session.Hosts, ", "))
			for _, action := range session.Actions {
				printSanitizedLine(w, "Plug-in: %s (%s)", action.Plugin, action.Type)
			}
			printEvictionPolicy(w, nil)
		}}, nil
	})
}

func (c *maintainCmd) buildMaintenanceSession(ctx context.Context, a *app, s *site.Site) (maintenance.Session, error) {
	session := maintenance.Session{
		State: "MAINTENANCE", Workflow: "default", StartAt: maintenance.Time{Time: time.Now()},
		Metadata: map[string]any{},
	}
	if c.File != "" {
		if err := readMaintenanceSessionFile(a.stdin, c.File, &session); err != nil {
			return session, err
		}
	}
	hosts, err := c.resolveHosts(ctx, s)
	if err != nil {
		return session, err
	}
	if session.Hosts = append(session.Hosts, hosts...); len(session.Hosts) == 0 { // the API would take all workers
		return session, lifecycle.Invalid.Errorf("the session has no hosts: name them, or give --all")
	}
	for _, plugin := range c.Plugin {
		action := maintenance.Action{
			Plugin: plugin, Type: maintenance.ActionHost, Metadata: parseJSONOrTextValues(c.Set),
		}
		session.Actions = append(session.Actions, action)
	}
	if !c.NotBefore.IsZero() {
		session.StartAt.Time = c.NotBefore
	}
	return session, nil
}

func readMaintenanceSessionFile(stdin io.Reader, file string, session *maintenance.Session) (err error) {
	var text []byte
	if file == "-" {
		text, err = io.ReadAll(stdin)
	} else {
		text, err = os.ReadFile(file)
	}
	if err == nil {
		text, err = yaml.YAMLToJSONStrict(text)
	}
	if err != nil {
		return lifecycle.Invalid.Errorf("the session cannot be read: %w", err)
	}
	return session.Merge(text)
}
