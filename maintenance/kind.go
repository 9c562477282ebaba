package maintenance

import (
	"context"
	"reflect"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// Config has everything that sessions can name and use.
type Config struct {
	Site *ncn.Site
	// Plugins are the actions that a session can name.
	Plugins map[string]Plugin
	// Workflows are those that a session can name besides "default", which is [ncn.OpMaintain]. Each is
	// a spec without hosts whose Op takes a host out of service and returns it: maintain, reboot or
	// rebuild. The host's actions run when it is drained, and before the reboot or the erasing.
	Workflows map[string]ncn.Spec
	// Width is the number of hosts that are maintained at once. Hosts that others took out of service
	// count too. A session with several masters has the width 1. Default: 1.
	Width int
	// Source fetches downloads into a folder of the session, in Folder. That folder is removed after
	// the session is deleted or pruned. A process that takes a session over fetches the files
	// again, and refuses other content than Site.Journal has recorded.
	// Default: downloads are refused.
	Source Source
	Folder string
	// ArchivePlugins lets a session bring plug-ins that are not in Plugins: executable files of that
	// name in a download that ends in .tar.gz and is pinned by its SHA-256. Everyone who may create
	// sessions can then run programs on the controller, as [Program] does.
	ArchivePlugins bool
}

const defaultWorkflow = "default"

// sessionFacts are read when a session is submitted.
type sessionFacts struct {
	Masters int `json:"masters,omitempty"` // among the hosts
}

// Kind returns the kind of job whose spec is a [Session]. The IDs of its jobs are UUIDs.
//
// A wrong session is refused as [lifecycle.Invalid], an unknown host as [lifecycle.NotFound]. Once
// a host or an action has begun, [job.Service.Update] can change the hosts and the metadata, but not
// the workflow, the downloads or the names of the actions ([lifecycle.Precondition]).
//
// When a failed session is continued, each host goes on at the step that failed. Only a host whose
// rebuild has failed gets a new plan. No action that has succeeded on a host is repeated.
func Kind(c Config) job.Kind {
	var journal lifecycle.Journal
	if c.Site != nil {
		journal = c.Site.Journal
	}
	return job.Define(job.Definition[Session, sessionFacts]{
		Resolve: c.resolveSession, Rollout: c.buildRollout, CheckUpdate: checkUpdate, CleanUp: c.removeDownloads, NewID: job.NewUUID,
		Journal: journal,
	})
}

// JobKind returns "maintenance".
func (Session) JobKind() string { return "maintenance" }

func checkUpdate(old job.Status, session Session) error {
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
	for _, kind := range []string{Pre, Host, Post} {
		if !slices.EqualFunc(a.actionsOfType(kind), b.actionsOfType(kind), isSame) {
			return false
		}
	}
	return a.Workflow == b.Workflow && slices.Equal(a.Download, b.Download)
}

// The states of a session, in the words of Fenix.
const (
	StateWaiting  = "MAINTENANCE"          // before the first host
	StateStarted  = "START_MAINTENANCE"    // hosts are maintained
	StateComplete = "MAINTENANCE_COMPLETE" // the post actions run
	StateDone     = "MAINTENANCE_DONE"
	StateFailed   = "MAINTENANCE_FAILED" // also after a cancellation
)

// StateOf returns the state of a session's job in the words of Fenix.
func StateOf(s job.Status) string {
	hasBegun := func(kind string) bool {
		return slices.ContainsFunc(s.Hosts, func(h job.HostStatus) bool { return h.Group == kind && h.Attempts > 0 })
	}
	switch {
	case s.State == lifecycle.Done:
		return StateDone
	case s.State != lifecycle.Open:
		return StateFailed
	case hasBegun(Post):
		return StateComplete
	case hasBegun(Host):
		return StateStarted
	}
	return StateWaiting
}

// resolveSession checks a session, and gives its hosts the names that the inventory has for them.
func (c Config) resolveSession(ctx context.Context, m *Session) (f sessionFacts, err error) {
	if c.Site == nil || c.Site.Inventory == nil {
		return f, lifecycle.Invalid.Errorf("maintenance.Config has no Site with an Inventory; set it")
	}
	if err := c.checkSession(*m); err != nil {
		return f, err
	}
	nodes, err := c.findNodes(ctx, m.Hosts)
	if err != nil {
		return f, err
	}
	spec, _ := c.operationOf(*m)
	m.Hosts = nil
	for _, n := range nodes {
		if spec.Role != "" && spec.Role != ncn.AnyRole && spec.Role != ncn.Role(n.Role) {
			return f, lifecycle.Invalid.Errorf("%s is a %s, and the session's %s is for the role %s", n.Name, n.Role, spec.Op, spec.Role)
		}
		if m.Hosts = append(m.Hosts, n.Name); n.Role == lifecycle.Master {
			f.Masters++
		}
	}
	if !reflect.ValueOf(spec.Policy).IsZero() {
		return f, lifecycle.Invalid.Errorf("the session's %s has a policy; leave it out, and set the width", spec.Op)
	}
	spec.Hosts = m.Hosts
	return f, spec.Check()
}
