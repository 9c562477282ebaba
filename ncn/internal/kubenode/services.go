package kubenode

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/go-multierror"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/fence"
	"github.com/ncnkit/lifecycle/ncn/internal/gate"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/services"
)

// Services are the services of the cluster that depend on a node.
type Services struct {
	API       kube.API
	Machine   machine.Machine
	Inventory lifecycle.Inventory
	CFS       services.Configuration
	CPS       services.Projection
	// The plan has steps for CFS and CPS only if the site had them at planning.
	UsesCFS, UsesCPS bool
	// The request has waived these checks.
	WaivesPostgres, WaivesCFS bool
	// IsHalfBuilt means that the node is wiped or not fully installed, so its configuration does
	// not matter.
	IsHalfBuilt bool
	// MayHaveRunSince reports whether a run may have changed a node since the given time.
	MayHaveRunSince func(ctx context.Context, node string, since time.Time) bool

	Images      []string // images that the other workers must have
	Projections services.Projections
}

func (s Services) newWorker() services.Worker {
	return services.Worker{
		API: s.API, Exec: fence.RunnerWithLeaseCheck(s.Machine.Exec), Inventory: s.Inventory, Node: s.Machine.Node,
	}
}

func (s Services) waitOptions() []services.Option {
	m := s.Machine
	return []services.Option{
		services.WithPollInterval(m.SitePollInterval), services.WithTimeout(m.Timeouts.Services),
		services.IgnoreFaultsOf(m.Node.Name),
	}
}

func (s Services) cfsOptions() []services.Option {
	return append(s.waitOptions(), services.WithTimeout(s.Machine.Timeouts.ForConfiguration()))
}

// stepTimeout outlasts one wait for a service.
func (s Services) stepTimeout() time.Duration { return s.Machine.Timeouts.ForServices() + time.Minute }

// BeforeDrainSteps returns the checks before the drain of a worker.
func (s Services) BeforeDrainSteps(o gate.Outage) []lifecycle.Step {
	node := s.Machine.Node
	opts := s.waitOptions()
	steps := []lifecycle.Step{
		{
			ID: "nexus-images", Effect: lifecycle.Idempotent, Timeout: 2*s.Machine.Timeouts.ForCapacity() + time.Minute,
			Summary: fmt.Sprintf("pull %d images on the other workers, so that Nexus can start on any", len(s.Images)),
			Help:    "Check the container runtime of the worker that the reason names, and the registry.",
			Do: func(ctx context.Context) error {
				if err := o.WaitForCapacity(ctx); err != nil {
					return err
				}
				return s.pullNexusImagesOnPeers(ctx)
			},
		},
		{
			ID: "etcd-pods", Effect: lifecycle.Read, Timeout: s.stepTimeout(),
			Summary: "wait until all etcd clusters in pods are complete",
			Help:    "Check the pod that the reason names.",
			Do:      func(ctx context.Context) error { return services.WaitForEtcdPods(ctx, s.API, opts...) },
		},
		{
			ID: "postgres", Effect: lifecycle.Read, Timeout: s.stepTimeout(),
			Summary: "wait until every Postgres is healthy: its leader, its members, their lag",
			Help:    "Check the cluster that the reason names with patronictl list.",
			Do:      func(ctx context.Context) error { return services.WaitForPostgres(ctx, s.API, opts...) },
		},
	}
	if s.UsesCFS && !s.IsHalfBuilt {
		steps = append(steps, lifecycle.Step{
			ID: "configuration", Effect: lifecycle.Read, Timeout: s.Machine.Timeouts.ForConfiguration() + time.Minute,
			Summary: "wait until the configuration of " + node.Name + " has settled",
			Help:    "Check the node with cray cfs components describe, and configure it again.",
			Do: func(ctx context.Context) error {
				return services.WaitUntilCFSIdle(ctx, s.CFS, node.XName, s.cfsOptions()...)
			},
		})
	}
	return steps
}

// pullNexusImagesOnPeers retries until the pulls succeed, or one fails permanently. The run can be
// stopped or canceled between two attempts.
func (s Services) pullNexusImagesOnPeers(ctx context.Context) error {
	worker := s.newWorker()
	return lifecycle.Wait(ctx, "Nexus's images on the other workers", 12*s.Machine.PollInterval(),
		s.Machine.Timeouts.ForCapacity(), func(ctx context.Context) (bool, string, error) {
			began := time.Now()
			err := services.PullImages(ctx, worker, s.Images)
			if err == nil || ctx.Err() != nil {
				return err == nil, "", err
			}
			worker.Quiet = true // the progress of a retry would hide the failure
			var pulls *multierror.Error
			if !errors.As(err, &pulls) {
				if !lifecycle.KindOf(err).Temporary() {
					return false, "", err
				}
				return false, err.Error(), lifecycle.SafePoint(ctx)
			}
			permanent := slices.DeleteFunc(slices.Clone(pulls.Errors), func(err error) bool {
				return s.isPullFailureTemporary(ctx, err, began)
			})
			if len(permanent) > 0 {
				return false, "", multierror.Append(nil, permanent...)
			}
			return false, pulls.Errors[0].Error(), lifecycle.SafePoint(ctx)
		})
}

// isPullFailureTemporary reports whether a worker did not answer, or may be in a rebuild itself. A
// rebuilt worker can be ready in Kubernetes before its run has stored the new host key. Without
// such a run, waiting cannot cure a refused host key.
func (s Services) isPullFailureTemporary(ctx context.Context, err error, began time.Time) bool {
	kind := lifecycle.KindOf(err)
	var pull *lifecycle.Error
	if kind == lifecycle.Denied && errors.As(err, &pull) {
		return s.MayHaveRunSince(ctx, pull.Host, began)
	}
	return kind.Temporary() || kind == lifecycle.Unknown
}

// AfterReturnSteps returns the steps for a worker that has come back.
func (s Services) AfterReturnSteps() []lifecycle.Step {
	node := s.Machine.Node
	opts := s.waitOptions()
	var steps []lifecycle.Step
	if s.UsesCPS {
		summary := "nothing: " + node.Name + " projected no content"
		if s.Projections.WasProjector {
			summary = "let " + node.Name + " project content again"
		}
		steps = append(steps, lifecycle.Step{
			ID: "projection", Effect: lifecycle.Idempotent, Timeout: s.stepTimeout(), Summary: summary,
			Help: "Check the pods of CPS, then continue the job.",
			Done: func(ctx context.Context) (bool, error) {
				if lifecycle.InDryRun(ctx) && s.Projections.WasProjector {
					return false, nil
				}
				ok, _, err := services.CheckProjected(ctx, s.CPS, s.Projections)
				if errors.Is(err, lifecycle.NotFound) {
					return false, nil // right after its boot the service may not know the node
				}
				return ok, err
			},
			Do: func(ctx context.Context) error {
				return services.RestoreProjector(ctx, s.CPS, s.Projections, opts...)
			},
		})
	}
	if s.UsesCFS {
		steps = append(steps, s.WaitCFSConfiguredStep())
	}
	return append(steps, lifecycle.Step{
		ID: "key-pods", Effect: lifecycle.Read, Timeout: s.stepTimeout(),
		Summary: "wait until the key pods of " + node.Name + " have started",
		Help:    "Check the pod that the reason names, then continue the job.",
		Do:      func(ctx context.Context) error { return services.WaitForKeyPods(ctx, s.API, node.Name, opts...) },
	})
}

// WaitCFSConfiguredStep waits until CFS has configured a node that has booted.
func (s Services) WaitCFSConfiguredStep() lifecycle.Step {
	node := s.Machine.Node
	return lifecycle.Step{
		ID: "configured", Effect: lifecycle.Read, Timeout: s.Machine.Timeouts.ForConfiguration() + time.Minute,
		Summary: "wait until " + node.Name + " is configured",
		Help:    "Check the log of the CFS session, and configure the node again.",
		Do: func(ctx context.Context) error {
			return services.WaitUntilReconfigured(ctx, s.CFS, node.XName, s.cfsOptions()...)
		},
	}
}

// CheckCFSNotFailed refuses a node that CFS would not configure after a reboot (docs-csm,
// Reboot_NCNs.md).
func (s Services) CheckCFSNotFailed(ctx context.Context) error {
	xname := s.Machine.Node.XName
	if _, _, err := services.CheckCFSIdle(ctx, s.CFS, xname); errors.Is(err, lifecycle.Precondition) && !s.WaivesCFS {
		return fmt.Errorf("%w; a boot configures the node again only after: "+
			"cray cfs components update %s --enabled false --error-count 0", err, xname)
	}
	return nil
}
