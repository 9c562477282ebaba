package ncn

import (
	"context"
	"errors"
	"slices"

	"github.com/ncnkit/lifecycle"
)

// Configuration names the CFS configuration that the node gets with its image. The node is disabled
// in CFS until its boot, so that CFS does not apply the configuration to the old system. Default:
// the node keeps its configuration.
func Configuration(name string) Option {
	return optionFunc(func(o *options) { o.spec.Configuration = name })
}

// StorageConfiguration names the CFS configuration of storage nodes in an [Upgrade]. Default: the
// value of [Configuration].
func StorageConfiguration(name string) Option {
	return optionFunc(func(o *options) { o.spec.StorageConfiguration = name })
}

func (p *planner) checkCFSConfigurationExists(ctx context.Context) error {
	name := p.spec.Configuration
	if name == "" {
		return nil
	}
	if err := p.site.requireTransports(viaCFS); err != nil {
		return err
	}
	err := p.site.CFS.CheckConfiguration(ctx, name)
	if errors.Is(err, lifecycle.NotFound) {
		return lifecycle.Precondition.Errorf("CFS has no configuration %s; see cray cfs configurations list", name)
	}
	if err == nil {
		_, err = p.site.CFS.Component(ctx, p.facts.Node.XName)
	}
	return err
}

// withConfigurationNeeds adds what a spec with a configuration needs to a procedure.
func (p *planner) withConfigurationNeeds(proc procedure) procedure {
	if p.spec.Configuration == "" {
		return proc
	}
	proc.needs = append(proc.needs, viaCFS)
	proc.reads = append(proc.reads, p.checkCFSConfigurationExists)
	if !slices.Contains(proc.optional, viaCFS) {
		proc.optional = append(proc.optional, viaCFS)
	}
	return proc
}

// cfsConfigurationSteps follows docs-csm, set-bss-images-cfs-config.yaml. A node that already runs
// its new system will not boot again, so CFS configures it immediately.
func (p *planner) cfsConfigurationSteps() []lifecycle.Step {
	if p.spec.Configuration == "" {
		return nil
	}
	node, name := p.facts.Node, p.spec.Configuration
	atOnce, when := p.facts.Finishes || p.facts.UpToDate, " after its boot"
	if atOnce {
		when = ""
	}
	return []lifecycle.Step{{
		ID: "desired-configuration", Effect: lifecycle.Idempotent,
		Summary: "configure " + node.Name + " in CFS with " + name + when,
		Help:    "Check the node with cray cfs components describe.",
		Done: func(ctx context.Context) (bool, error) {
			c, err := p.site.CFS.Component(ctx, node.XName)
			return err == nil && c.Desired == name && c.Enabled == atOnce, err
		},
		Do: func(ctx context.Context) error {
			if err := lifecycle.CheckLease(ctx); err != nil {
				return err
			}
			return p.site.CFS.SetDesired(ctx, node.XName, name, atOnce)
		},
	}}
}
