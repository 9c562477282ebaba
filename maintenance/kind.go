package maintenance

import (
	"context"
	"reflect"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// Config configures the plug-ins, workflows and downloads that sessions can use. Site is required.
type Config struct {
	Site *ncn.Site
	// Plugins are the actions that a session can name.
	Plugins map[string]Plugin
	// Workflows are the workflows that a session can name besides "default", which is
	// [ncn.OpMaintain]. Each is a spec without hosts, whose Op is maintain, reboot or rebuild. A
	// host's actions run after the drain, and before the reboot or the wipe.
	Workflows map[string]ncn.Spec
	// MaxConcurrent is the number of hosts that are maintained at once. Hosts that others took out
	// of service count too. A session with several masters always takes one host at a time.
	// Default: 1.
	MaxConcurrent int
	// Source fetches each session's downloads into a subdirectory of DownloadDir. The subdirectory
	// is removed after the session is deleted or pruned. A process that takes over a session
	// fetches the files again, and requires the checksums recorded in Site.Journal. Default:
	// downloads are refused.
	Source      Source
	DownloadDir string
	// ArchivePlugins lets a session supply plug-ins that are not in Plugins. Such a plug-in is an
	// executable file of that name in a download that ends in .tar.gz and is pinned by its SHA-256.
	// Everyone who may create sessions can then run programs on the controller, as [Program] does.
	// Default: false.
	ArchivePlugins bool
}

const defaultWorkflow = "default"

// sessionFacts are read when a session is submitted.
type sessionFacts struct {
	Masters int `json:"masters,omitempty"` // number of masters among the hosts
}

// Kind returns the kind of job whose spec is a [Session]. The IDs of its jobs are UUIDs.
//
// An invalid session is refused as [lifecycle.Invalid], an unknown host as [lifecycle.NotFound].
// Once a host or an action has begun, [job.Service.Update] can change the hosts and the metadata,
// but not the workflow, the downloads or the names of the actions ([lifecycle.Precondition]).
//
// When a failed session is continued, each host resumes at the step that failed. Only a host whose
// rebuild has failed gets a new plan. An action that has succeeded on a host is never repeated.
func Kind(c Config) job.Kind {
	var journal lifecycle.Journal
	if c.Site != nil {
		journal = c.Site.Journal
	}
	return job.Define(job.Definition[Session, sessionFacts]{
		Resolve: c.resolveSession, Rollout: c.buildRollout, CheckUpdate: checkSessionUpdateAllowed,
		CleanUp: c.removeOrphanedDownloads, NewID: job.NewUUID,
		Journal: journal,
	})
}

// JobKind returns "maintenance".
func (Session) JobKind() string { return "maintenance" }

func checkSessionUpdateAllowed(old job.Status, session Session) error {
	was, err := job.SpecOf[Session](old)
	hasBegun := slices.ContainsFunc(old.Hosts, func(h job.HostStatus) bool { return h.Attempts > 0 })
	if err == nil && hasBegun && !hasSameSteps(was, session) {
		return lifecycle.Precondition.Errorf("session %s has begun, so its workflow, downloads and actions are fixed; "+
			"change only hosts and metadata, or create another session", old.ID)
	}
	return err
}

// hasSameSteps reports whether two sessions do the same to a host, apart from metadata.
func hasSameSteps(a, b Session) bool {
	isSame := func(x, y Action) bool { return x.Plugin == y.Plugin }
	for _, kind := range []string{ActionPre, ActionHost, ActionPost} {
		if !slices.EqualFunc(a.actionsOfType(kind), b.actionsOfType(kind), isSame) {
			return false
		}
	}
	return a.Workflow == b.Workflow && slices.Equal(a.Download, b.Download)
}

// The states of a session, as OpenStack Fenix names them.
const (
	StateWaiting  = "MAINTENANCE"          // before the first host
	StateStarted  = "START_MAINTENANCE"    // hosts are maintained
	StateComplete = "MAINTENANCE_COMPLETE" // the post actions run
	StateDone     = "MAINTENANCE_DONE"
	StateFailed   = "MAINTENANCE_FAILED" // also after a cancellation
)

// StateOf returns the Fenix state of a session's job.
func StateOf(s job.Status) string {
	hasBegun := func(kind string) bool {
		return slices.ContainsFunc(s.Hosts, func(h job.HostStatus) bool { return h.Group == kind && h.Attempts > 0 })
	}
	switch {
	case s.State == lifecycle.StateDone:
		return StateDone
	case s.State != lifecycle.StateOpen:
		return StateFailed
	case hasBegun(ActionPost):
		return StateComplete
	case hasBegun(ActionHost):
		return StateStarted
	}
	return StateWaiting
}

// resolveSession validates a session, and replaces its hosts by their names in the inventory.
func (c Config) resolveSession(ctx context.Context, m *Session) (f sessionFacts, err error) {
	if c.Site == nil || c.Site.Inventory == nil {
		return f, lifecycle.Invalid.Errorf("maintenance.Config has no Site with an Inventory; set it")
	}
	if err := c.checkSession(*m); err != nil {
		return f, err
	}
	nodes, err := c.resolveNodesOrAllWorkers(ctx, m.Hosts)
	if err != nil {
		return f, err
	}
	spec, _ := c.hostOperationForSession(*m)
	m.Hosts = nil
	for _, n := range nodes {
		if spec.Role != "" && spec.Role != ncn.AnyRole && spec.Role != ncn.Role(n.Role) {
			return f, lifecycle.Invalid.Errorf("%s is a %s, and the session's %s is for the role %s", n.Name, n.Role,
				spec.Op, spec.Role)
		}
		if m.Hosts = append(m.Hosts, n.Name); n.Role == lifecycle.Master {
			f.Masters++
		}
	}
	if !reflect.ValueOf(spec.Policy).IsZero() {
		return f, lifecycle.Invalid.Errorf("the session's %s has a policy; leave it out, and set MaxConcurrent",
			spec.Op)
	}
	spec.Hosts = m.Hosts
	return f, spec.Check()
}
