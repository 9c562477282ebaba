package maintenance

import (
	"context"
	"slices"
	"uuid"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/jobscope"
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
		Rollout: func(id string, session Session, facts sessionFacts) (*rollout.Rollout, error) {
			return ncn.Definition(c.siteForSession(id, session)).Rollout(id, facts.Spec, facts.Facts)
		},
		CheckCanExecute: func(session Session, facts sessionFacts) error {
			if c.Site == nil {
				return errNoSite()
			}
			return ncn.Definition(c.siteForSession("", session)).CheckCanExecute(facts.Spec, facts.Facts)
		},
		Advise:  c.advise,
		Update:  c.updateSession,
		CleanUp: c.removeOrphanedDownloads,
		NewID:   func() string { return uuid.NewV4().String() },

		Image:           func(session Session) string { return nodes.Image(c.Workflows[session.Workflow]) },
		Erases:          func(session Session) bool { return nodes.Erases(c.Workflows[session.Workflow]) },
		Journal:         nodes.Journal,
		Options:         nodes.Options,
		HarmlessPlans:   nodes.HarmlessPlans,
		IsTooLateToJoin: nodes.IsTooLateToJoin,
	})
}

// advise returns the advice for a session. It omits suggested jobs that would run a plug-in without
// the session's metadata and downloads.
func (c Config) advise(ctx context.Context, s job.Status, session Session, facts sessionFacts) []job.Advice {
	if c.Site == nil {
		return s.Advice
	}

	all := ncn.Definition(c.siteForSession(s.ID, session)).Advise(ctx, s, facts.Spec, facts.Facts)
	if len(session.Metadata)+len(session.Download) == 0 {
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
	facts, err := c.resolveSession(jobscope.WithUpdate(ctx), session)
	if err != nil {
		return facts, err
	}
	return facts, checkSessionUpdateAllowed(old, *session)
}

func checkSessionUpdateAllowed(old job.Status, session Session) error {
	previous, err := job.SpecOf[Session](old)
	if err != nil {
		return err
	}

	hasBegun := slices.ContainsFunc(old.Hosts, func(h job.HostStatus) bool { return h.Attempts > 0 })
	if hasBegun && !hasSameSteps(previous, session) {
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

func (c Config) resolveSession(ctx context.Context, session *Session) (sessionFacts, error) {
	facts, err := c.translateSession(ctx, session)
	if err != nil {
		return facts, err
	}

	facts.Facts, err = ncn.Definition(c.siteForSession("", *session)).Resolve(ctx, &facts.Spec)
	return facts, err
}

func (c Config) previewSession(
	ctx context.Context, session *Session, report job.ReportPlan,
) (facts sessionFacts, prediction job.Prediction, err error) {
	facts, err = c.translateSession(ctx, session)
	if err != nil {
		return facts, prediction, err
	}

	site := c.siteForSession(uuid.NewV4().String(), *session) // the steps must not see other sessions' downloads
	facts.Facts, prediction, err = ncn.Definition(site).Preview(ctx, &facts.Spec, report)
	prediction.Spec = *session
	if details, ok := prediction.Details.(*ncn.PreviewDetails); ok {
		details.Advice = nil // the suggested jobs would not have the session's metadata and downloads
	}
	return facts, prediction, err
}
