package maintenance

import (
	"cmp"
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/randid"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// Config configures the workflows and downloads that sessions can use. Site is required, and its
// Actions are the plug-ins that a session can name.
type Config struct {
	Site *ncn.Site
	// Workflows are the workflows that a session can name in addition to "default", which is
	// [ncn.OpMaintain]. Each is a spec with no hosts or policy, whose Op is maintain, reboot or
	// rebuild.
	Workflows map[string]ncn.Spec
	// MaxConcurrent is the maximum number of hosts in maintenance at once, including hosts that
	// others have taken out of service. A session that includes a master always runs one host at a
	// time. Default: 1.
	MaxConcurrent int
	// Source fetches each session's downloads into a subdirectory of DownloadDir. The subdirectory
	// is removed after the session is deleted or pruned. A process that takes over a session
	// fetches the files again and requires the checksums recorded in Site.Journal. Default:
	// downloads are rejected.
	Source      Source
	DownloadDir string
	// ArchivePlugins lets a session supply plug-ins that the site does not have. Such a plug-in is
	// an executable of that name in a .tar.gz download that is pinned by its SHA-256. With type
	// "host", it runs in the [ncn.Drained] phase. Enabling this lets anyone who can create sessions
	// run programs on the controller, as [Program] does. Default: false.
	ArchivePlugins bool
}

const defaultWorkflow = "default"

// sessionFacts are read when a session is submitted.
type sessionFacts struct {
	Spec  ncn.Spec     `json:"spec"` // the session, translated
	Facts ncn.JobFacts `json:"facts"`
}

// Kind returns the job kind whose spec is a [Session]. Its job IDs are UUIDs.
//
// An invalid session is rejected as [lifecycle.Invalid], an unknown host as [lifecycle.NotFound].
// Once a host or an action has started, [job.Service.Update] can change the hosts and the metadata,
// but not the workflow, the downloads or the names of the actions ([lifecycle.Precondition]).
//
// A session is run and continued exactly like its [ncn.Spec]; see [ncn.Kind]. A [job.Preview]
// contains an [ncn.PreviewDetails]. The preview's Spec lists the hosts, but cannot list disks.
func Kind(c Config) job.Kind {
	nodes := ncn.Definition(c.Site)
	return job.Define(job.Definition[Session, sessionFacts]{
		Resolve: c.resolveSession,
		Preview: c.previewSession,
		Rollout: func(id string, m Session, f sessionFacts) (*rollout.Rollout, error) {
			return ncn.Definition(c.siteForSession(id, m)).Rollout(id, f.Spec, f.Facts)
		},
		CheckCanExecute: func(m Session, f sessionFacts) error {
			if c.Site == nil {
				return errNoSite()
			}
			return ncn.Definition(c.siteForSession("", m)).CheckCanExecute(f.Spec, f.Facts)
		},
		Advise: c.advise,
		Image:  func(m Session) string { return nodes.Image(c.Workflows[m.Workflow]) },
		Update: c.updateSession, CleanUp: c.removeOrphanedDownloads, NewID: randid.UUID,
		Journal: nodes.Journal, Options: nodes.Options,
		Erases:        func(m Session) bool { return nodes.Erases(c.Workflows[m.Workflow]) },
		HarmlessPlans: nodes.HarmlessPlans, IsTooLateToJoin: nodes.IsTooLateToJoin,
	})
}

// advise returns the advice for a session. It omits suggested jobs that would run a plug-in without
// the session's metadata and downloads.
func (c Config) advise(ctx context.Context, s job.Status, m Session, f sessionFacts) []job.Advice {
	if c.Site == nil {
		return s.Advice
	}
	all := ncn.Definition(c.siteForSession(s.ID, m)).Advise(ctx, s, f.Spec, f.Facts)
	if len(m.Metadata)+len(m.Download) == 0 {
		return all
	}
	return slices.DeleteFunc(all, func(a job.Advice) bool {
		spec, err := job.SpecOf[ncn.Spec](job.Status{Kind: a.Kind, Spec: a.Spec})
		return err == nil && spec.Op.UsesField("actions")
	})
}

func errNoSite() error {
	return lifecycle.Invalid.Errorf("maintenance.Config has no Site with an Inventory; set it")
}

// JobKind returns "maintenance".
func (Session) JobKind() string { return "maintenance" }

func (c Config) updateSession(
	ctx context.Context, old job.Status, session *Session, _ sessionFacts,
) (sessionFacts, error) {
	facts, err := c.resolveSession(ctx, session)
	if err != nil {
		return facts, err
	}
	return facts, checkSessionUpdateAllowed(old, *session)
}

func checkSessionUpdateAllowed(old job.Status, session Session) error {
	was, err := job.SpecOf[Session](old)
	if err != nil {
		return err
	}
	hasBegun := slices.ContainsFunc(old.Hosts, func(h job.HostStatus) bool { return h.Attempts > 0 })
	if hasBegun && !hasSameSteps(was, session) {
		return lifecycle.Precondition.Errorf(
			"session %s has started, so its workflow, downloads and actions are fixed; "+
				"change only hosts and metadata, or create another session", old.ID)
	}
	return nil
}

// hasSameSteps reports whether two sessions run the same steps on a host, ignoring metadata.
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
	StateStarted  = "START_MAINTENANCE"    // hosts are being maintained
	StateComplete = "MAINTENANCE_COMPLETE" // the post actions are running
	StateDone     = "MAINTENANCE_DONE"
	StateFailed   = "MAINTENANCE_FAILED" // also for a canceled session, or one with deferred hosts
)

// StateOf returns the Fenix state of a session's job.
func StateOf(s job.Status) string {
	var hasBegunHost, hasBegunPost bool
	for _, h := range s.Hosts {
		if h.Attempts <= 0 {
			continue
		}
		hasBegunHost = hasBegunHost || !rollout.IsJobPhase(h.Name)
		hasBegunPost = hasBegunPost || h.Name == rollout.AfterJob
	}

	switch {
	case s.State == lifecycle.StateDone:
		return StateDone
	case s.State != lifecycle.StateOpen:
		return StateFailed
	case hasBegunPost:
		return StateComplete
	case hasBegunHost:
		return StateStarted
	}
	return StateWaiting
}

func (c Config) resolveSession(ctx context.Context, m *Session) (sessionFacts, error) {
	f, err := c.translateSession(ctx, m)
	if err == nil {
		f.Facts, err = ncn.Definition(c.siteForSession("", *m)).Resolve(ctx, &f.Spec)
	}
	return f, err
}

func (c Config) previewSession(
	ctx context.Context, m *Session, report job.ReportPlan,
) (f sessionFacts, p job.Prediction, err error) {
	if f, err = c.translateSession(ctx, m); err != nil {
		return f, p, err
	}
	site := c.siteForSession(randid.UUID(), *m) // the steps must not see other sessions' downloads
	f.Facts, p, err = ncn.Definition(site).Preview(ctx, &f.Spec, report)
	p.Spec = *m
	if details, ok := p.Details.(*ncn.PreviewDetails); ok {
		details.Advice = nil // the suggested jobs would not have the session's metadata and downloads
	}
	return f, p, err
}

// translateSession validates a session, replaces its hosts with their inventory names, and
// translates it to an ncn.Spec.
func (c Config) translateSession(ctx context.Context, m *Session) (f sessionFacts, err error) {
	if c.Site == nil || c.Site.Inventory == nil {
		return f, errNoSite()
	}
	if err := cmp.Or(c.Site.Check(), c.checkSession(*m)); err != nil {
		return f, err
	}

	nodes, err := c.resolveNodesOrAllWorkers(ctx, m.Hosts)
	if err != nil {
		return f, err
	}
	m.Hosts = nil
	role := c.Workflows[m.Workflow].Role
	for _, n := range nodes {
		if role != "" && role != ncn.AnyRole && role != n.Role {
			return f, lifecycle.Invalid.Errorf(
				"%s is a %s, but the workflow %s is for the role %s; remove the node from the session",
				n.Name, n.Role, m.Workflow, role)
		}
		m.Hosts = append(m.Hosts, n.Name)
	}
	f.Spec = c.toSpec(*m, nodes)
	return f, nil
}
