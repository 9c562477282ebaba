package computemodel

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
	"github.com/ncnkit/lifecycle/internal/fakemodel/stableid"
)

// BOS returns the client that fakes.Cluster.BOS describes.
func (c *Cluster) BOS() crus.Boot { return bosClient{c} }

type bosClient struct{ cluster *Cluster }

// Traits implements [crus.Boot].
func (bosClient) Traits() crus.BootTraits { return crus.BootTraits{PowersOn: true, Queues: true} }

// CheckCanBoot implements [crus.Boot].
func (c bosClient) CheckCanBoot(ctx context.Context, template string, xnames []string) error {
	groups, verdict, err := c.cluster.Store().TemplateGroupsAndValidity(ctx, template)
	if err != nil {
		return err
	}
	if verdict != "Valid" {
		return lifecycle.Invalid.Errorf("%s", verdict)
	}

	covered := map[string]bool{}
	for _, label := range groups {
		for _, xname := range c.cluster.Admin().GroupMembers(label) {
			covered[xname] = true
		}
	}

	missing := slices.DeleteFunc(slices.Clone(xnames), func(xname string) bool { return covered[xname] })
	if len(missing) > 0 {
		return lifecycle.Invalid.Errorf("%w", &crus.UncoveredError{Template: template, Nodes: missing, Groups: groups})
	}
	return nil
}

// Start implements [crus.Boot].
func (c bosClient) Start(ctx context.Context, id, template string, xnames []string) error {
	if len(xnames) == 0 {
		return lifecycle.Invalid.Errorf("no nodes are selected")
	}

	_, err := c.cluster.Store().CreateRebootSession(ctx, id+"-"+stableid.UUID(xnames)[:8], template,
		strings.Join(xnames, ","))
	if lifecycle.KindOf(err) == lifecycle.Conflict {
		return nil
	}
	return err
}

// findBOSSession returns the session of a request that has the node in its limit, or nil.
func (c *Cluster) findBOSSession(id, xname string) *bosSession {
	for name, session := range c.sessions {
		if strings.HasPrefix(name, id+"-") && strings.Contains(","+session.Limit+",", ","+xname+",") {
			return session
		}
	}
	return nil
}

// Status implements [crus.Boot].
func (c bosClient) Status(ctx context.Context, id string, xnames []string) ([]crus.BootStatus, error) {
	all := make([]crus.BootStatus, len(xnames))
	return all, c.cluster.env.RunCall(ctx, simenv.Call{Op: OpBOSRead}, func(*simenv.Call) error {
		for i, xname := range xnames {
			n := cmp.Or(c.cluster.byXName[xname], &computeNode{xname: xname})
			all[i].State, all[i].Message = c.cluster.bootStatus(id, n)
		}
		return nil
	})
}

func (c *Cluster) bootStatus(id string, n *computeNode) (crus.BootState, string) {
	if strings.HasPrefix(n.bos.Session, id+"-") {
		switch {
		case n.bos.Enabled:
			return crus.BootRunning, n.bos.Status.Status
		case n.bos.Error == "":
			return crus.BootDone, ""
		default:
			return crus.BootFailed, n.bos.Error
		}
	}

	// The node's record belongs to another request, or to none.
	switch session := c.findBOSSession(id, n.xname); {
	case session == nil:
		return crus.BootNone, "no session"
	case session.Status.Status == "pending":
		return crus.BootRunning, "pending"
	case slices.Contains(session.nodes, n):
		return crus.BootFailed, "taken over by " + n.bos.Session
	}
	return crus.BootSkipped, "left out"
}

// Cancel implements [crus.Boot].
func (c bosClient) Cancel(ctx context.Context, id string, xnames []string) error {
	return c.cluster.env.RunCall(ctx, simenv.Call{Op: OpBOSChange, Writes: true}, func(*simenv.Call) error {
		for _, xname := range xnames {
			if session := c.cluster.findBOSSession(id, xname); session != nil && session.Status.Status == "pending" {
				delete(c.cluster.sessions, session.Name)
			}
			if n := c.cluster.byXName[xname]; n != nil && n.bos.Enabled && strings.HasPrefix(n.bos.Session, id+"-") {
				n.bos.Enabled = false
				n.bos.Error = "the reboot was withdrawn"
			}
		}
		return nil
	})
}
