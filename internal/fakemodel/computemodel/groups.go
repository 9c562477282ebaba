package computemodel

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
)

// Groups returns the client that fakes.Cluster.Groups describes.
func (c *Cluster) Groups() crus.Groups { return groupsClient{c} }

type groupsClient struct{ c *Cluster }

// Members implements [crus.Groups].
func (c groupsClient) Members(ctx context.Context, label string) ([]string, error) {
	var list []string
	err := c.c.env.RunCall(ctx, simenv.Call{Op: OpGroupRead, Name: label}, func(*simenv.Call) error {
		members, ok := c.c.groups[label]
		if !ok {
			return lifecycle.NotFound.Errorf("No such group: %s", label)
		}
		list = slices.Clone(members)
		return nil
	})
	return list, err
}

// SetGroupMembership adds a node to a group, or removes the node, for HTTP servers. Errors:
// Conflict for adding a member again, NotFound for removing a node that is not a member, and for an
// unknown group.
func (st Store) SetGroupMembership(ctx context.Context, label, xname string, in bool) error {
	c := st.c
	return c.env.RunCall(ctx, simenv.Call{Op: OpGroupChange, Name: label, Writes: true, Detail: xname},
		func(*simenv.Call) error {
			members, ok := c.groups[label]
			has := slices.Contains(members, xname)
			switch {
			case !ok:
				return lifecycle.NotFound.Errorf("No such group: %s", label)
			case in && has:
				return lifecycle.Conflict.Errorf("operation would conflict with an existing member in the same group.")
			case in:
				c.groups[label] = append(members, xname)
			case !has:
				return lifecycle.NotFound.Errorf("group has no such member.")
			default:
				c.groups[label] = slices.DeleteFunc(members, func(x string) bool { return x == xname })
			}
			return nil
		})
}

func (c groupsClient) setMembership(ctx context.Context, label string, xnames []string, in bool) error {
	is, err := c.Members(ctx, label)
	if err != nil {
		return err
	}
	for _, x := range xnames {
		if slices.Contains(is, x) == in {
			continue
		}
		if err := c.c.Store().SetGroupMembership(ctx, label, x, in); err != nil {
			return err
		}
	}
	return nil
}

// Add implements [crus.Groups].
func (c groupsClient) Add(ctx context.Context, label string, xnames []string) error {
	return c.setMembership(ctx, label, xnames, true)
}

// Remove implements [crus.Groups].
func (c groupsClient) Remove(ctx context.Context, label string, xnames []string) error {
	return c.setMembership(ctx, label, xnames, false)
}
