package site

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
)

// DefaultKeep is how long the records of ended runs are kept when the site file does not say.
const DefaultKeep = 90 * 24 * time.Hour

// Jobs has all jobs of a site: those of [ncn.Job], the orders of examples/server, upgrades of compute nodes, and maintenance
// sessions. Programs that use Jobs on the same journal see and continue each other's jobs.
type Jobs struct {
	*rollout.Jobs
	Upgrades *crus.Sessions // nil where no compute nodes are upgraded
	Sessions *maintenance.Service

	site *ncn.Site
}

// NewJobs returns the jobs of a site. If compute has no WLM, Upgrades is nil. Every maintenance session can reboot hosts, and with
// BSS rebuild them, besides the plug-ins of sessions. Every run gets the options.
func NewJobs(n *ncn.Site, compute crus.Session, sessions maintenance.Service, opts ...lifecycle.Option) *Jobs {
	j := &Jobs{Sessions: &sessions, site: n}
	j.Jobs = &rollout.Jobs{Journal: n.Journal, Make: j.make, Options: opts, Poll: n.Poll, Keep: DefaultKeep}
	if compute.WLM != nil {
		j.Upgrades = &crus.Sessions{Jobs: j.Jobs, Template: compute}
	}
	plugins := map[string]maintenance.Plugin{"reboot": maintenance.Verb(ncn.Reboot)}
	if n.BSS != nil {
		plugins["rebuild"] = maintenance.Verb(rebuild(n))
	}
	maps.Copy(plugins, sessions.Plugins)
	sessions.Site, sessions.Jobs, sessions.Plugins = n, j.Jobs, plugins
	return j
}

// rebuild returns the verb that rebuilds a node of any role.
func rebuild(n *ncn.Site) ncn.Verb {
	return func(ctx context.Context, h ncn.Host, opts ...ncn.Option) error {
		node, err := n.Inventory.Node(ctx, h.Name)
		if err != nil {
			return err
		}
		return ncn.Rebuild(ctx, h, append(opts, ncn.Role(node.Role))...)
	}
}

// Jobs returns the jobs of the site's journal.
func (s *Site) Jobs(opts ...lifecycle.Option) *Jobs {
	j := NewJobs(s.NCN, s.Compute, s.File.Maintenance.service(), opts...)
	j.Keep = cmp.Or(s.File.Keep.Duration, DefaultKeep)
	return j
}

// make returns the rollout that carries out a job. Any program may have created the job.
func (j *Jobs) make(ctx context.Context, job rollout.Job) (*rollout.Rollout, error) {
	needsBSS := slices.Contains([]string{"ncn.rebuild", ncn.UpgradeKind, OrderKind + "rebuild", OrderKind + "post-upgrade"}, job.Kind)
	switch {
	case needsBSS && j.site.BSS == nil:
		return nil, lifecycle.Errorf(lifecycle.Invalid, "", "", "a rebuild or upgrade needs Cray services: set gateway in the site file")
	case job.Kind == maintenance.JobKind:
		return j.Sessions.Make(ctx, job)
	case job.Kind == crus.JobKind && j.Upgrades == nil:
		return nil, lifecycle.Errorf(lifecycle.NotFound, "", "", "compute nodes are not upgraded here: name a node that runs scontrol, as slurm in the site file")
	case job.Kind == crus.JobKind:
		return j.Upgrades.Make(ctx, job)
	case isOrder(job):
		return makeOrder(j.site, job)
	}
	r, err := ncn.Jobs(j.site).Make(ctx, job)
	if file := job.Labels[OutFile]; err == nil && file != "" {
		r.Out = func(ctx context.Context) ([]lifecycle.Outage, error) { return Outages(ctx, j.site, file) }
	}
	return r, err
}

// Maintenance says what maintenance sessions can do besides rebooting and rebuilding hosts.
type Maintenance struct {
	Width    int                 `json:"width,omitempty"`    // hosts maintained at once. Default: 1
	Plugins  map[string]Script   `json:"plugins,omitempty"`  // by plug-in: scripts that run on the host
	Programs map[string][]string `json:"programs,omitempty"` // by plug-in: a program and its arguments, see maintenance.Program
	Folder   string              `json:"folder,omitempty"`   // for downloads; without it there are none
	From     []string            `json:"from,omitempty"`     // hosts that downloads may come from; .example.com is all below it

	ArchivePlugins bool `json:"archivePlugins,omitempty"` // see maintenance.Service
}

// Script is a plug-in that runs on the host: see [maintenance.Command].
type Script struct {
	Run   string `json:"run"`             // the text of a script; it may restart the host
	Check string `json:"check,omitempty"` // ends with status 0 if the effect of Run is in place
}

func (m Maintenance) checkPlugins(wrong *faults) {
	for _, name := range slices.Sorted(maps.Keys(m.Plugins)) {
		if m.Plugins[name].Run == "" {
			wrong.add("maintenance.plugins.%s.run is missing: want a script", name)
		}
		if _, ok := m.Programs[name]; ok {
			wrong.add("maintenance.plugins.%s is also in maintenance.programs: rename one", name)
		}
	}
}

func (m Maintenance) service() maintenance.Service {
	s := maintenance.Service{Width: m.Width, Folder: m.Folder, ArchivePlugins: m.ArchivePlugins, Plugins: map[string]maintenance.Plugin{}}
	if m.Folder != "" {
		s.Source = bootsrv.NewURLSource(bootsrv.URLConfig{Egress: bootsrv.Egress{Hosts: m.From}})
	}
	for name, script := range m.Plugins {
		s.Plugins[name] = maintenance.Command(script.Run, script.Check)
	}
	for name, command := range m.Programs {
		if len(command) > 0 {
			s.Plugins[name] = maintenance.Program(command[0], command[1:]...)
		}
	}
	return s
}
