package site

import (
	"cmp"
	"crypto/tls"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
)

// DefaultKeep is how long the records of ended runs are kept when the site file does not say.
const DefaultKeep = 90 * 24 * time.Hour

// NewJobService returns the jobs of a site: operations on its nodes, maintenance sessions, and
// upgrades of compute nodes if compute has a WLM. Sessions get the plug-in reboot, and with BSS
// also rebuild.
func NewJobService(n *ncn.Site, compute crus.Session, sessions maintenance.Config) *job.Service {
	plugins := map[string]maintenance.Plugin{"reboot": maintenance.Operation(ncn.Spec{Op: ncn.OpReboot})}
	if n.BSS != nil {
		plugins["rebuild"] = maintenance.Operation(ncn.Spec{Op: ncn.OpRebuild, Role: ncn.AnyRole})
	}
	maps.Copy(plugins, sessions.Plugins)
	sessions.Site, sessions.Plugins = n, plugins
	kinds := []job.Kind{ncn.Kind(n), maintenance.Kind(sessions)}
	if compute.WLM != nil {
		kinds = append(kinds, crus.Kind(compute))
	}
	jobs := job.New(n.Journal, kinds...)
	jobs.PollInterval = n.PollInterval
	return jobs
}

// Jobs returns the jobs of the site's journal. Their records and runs get the options.
func (s *Site) Jobs(opts ...lifecycle.Option) *job.Service {
	jobs := NewJobService(s.NCN, s.Compute, s.File.Maintenance.toConfig(s.tls))
	jobs.PollInterval = s.File.jobPollInterval()
	jobs.Retention = cmp.Or(s.File.Keep.Duration, DefaultKeep)
	return jobs.With(opts...)
}

// Maintenance says what maintenance sessions can do besides rebooting and rebuilding hosts.
type Maintenance struct {
	MaxConcurrent int               `json:"maxConcurrent,omitempty"` // hosts maintained at once. Default: 1
	Plugins       map[string]Script `json:"plugins,omitempty"`       // by plug-in: scripts that run on the host
	// by plug-in: a program and its arguments, see maintenance.Program
	Programs map[string][]string `json:"programs,omitempty"`
	Folder   string              `json:"folder,omitempty"` // for downloads; without it there are none
	// hosts that downloads may come from; .example.com is all below it
	From    []string       `json:"from,omitempty"`
	Private []netip.Prefix `json:"private,omitempty"` // addresses of such hosts that are not public

	Workflows      map[string]ncn.Spec `json:"workflows,omitempty"`      // besides "default": see maintenance.Config
	ArchivePlugins bool                `json:"archivePlugins,omitempty"` // see maintenance.Config
}

// Script is a plug-in that runs on the host: see [maintenance.Command].
type Script struct {
	Run   string `json:"run"`             // the text of a script; it may restart the host
	Check string `json:"check,omitempty"` // ends with status 0 if the effect of Run is in place
}

func (m Maintenance) validatePluginSettings(wrong *fieldErrors) {
	for _, name := range slices.Sorted(maps.Keys(m.Plugins)) {
		if m.Plugins[name].Run == "" {
			wrong.add("maintenance.plugins.%s.run is missing: want a script", name)
		}
		if _, ok := m.Programs[name]; ok {
			wrong.add("maintenance.plugins.%s is also in maintenance.programs: rename one", name)
		}
	}
}

func (m Maintenance) toConfig(trust *tls.Config) maintenance.Config {
	s := maintenance.Config{
		MaxConcurrent: m.MaxConcurrent, DownloadDir: m.Folder, Workflows: m.Workflows, ArchivePlugins: m.ArchivePlugins,
		Plugins: map[string]maintenance.Plugin{},
	}
	if m.Folder != "" {
		s.Source = bootsrv.NewURLSource(bootsrv.URLConfig{
			Egress: bootsrv.Egress{Hosts: m.From, Private: m.Private}, TLS: trust,
		})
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
