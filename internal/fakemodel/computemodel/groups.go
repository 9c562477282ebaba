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

type groupsClient struct{ cluster *Cluster }

// Members implements [crus.Groups].
func (c groupsClient) Members(ctx context.Context, label string) ([]string, error) {
	var list []string
	err := c.cluster.env.RunCall(ctx, simenv.Call{Op: OpGroupRead, Name: label}, func(*simenv.Call) error {
		members, ok := c.cluster.groups[label]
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
func (st Store) SetGroupMembership(ctx context.Context, label, xname string, wantMember bool) error {
	c := st.cluster
	call := simenv.Call{Op: OpGroupChange, Name: label, Writes: true, Detail: xname}
	return c.env.RunCall(ctx, call, func(*simenv.Call) error {
		members, ok := c.groups[label]
		isMember := slices.Contains(members, xname)
		switch {
		case !ok:
			return lifecycle.NotFound.Errorf("No such group: %s", label)
		case wantMember && isMember:
			return lifecycle.Conflict.Errorf("operation would conflict with an existing member in the same group.")
		case wantMember:
			c.groups[label] = append(members, xname)
		case !isMember:
			return lifecycle.NotFound.Errorf("group has no such member.")
		default:
			c.groups[label] = slices.DeleteFunc(members, func(member string) bool { return member == xname })
		}
		return nil
	})
}

func (c groupsClient) setMembership(ctx context.Context, label string, xnames []string, wantMember bool) error {
	members, err := c.Members(ctx, label)
	if err != nil {
		return err
	}

	for _, xname := range xnames {
		if slices.Contains(members, xname) == wantMember {
			continue
		}
		if err := c.cluster.Store().SetGroupMembership(ctx, label, xname, wantMember); err != nil {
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
