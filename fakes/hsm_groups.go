package fakes

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
)

// Operations on the groups of the hardware state manager. Call.Name is the label.
const (
	GroupRead   Op = "hsm.group-read"
	GroupChange Op = "hsm.group-change"
)

// Groups returns the groups in HSM, which are safe for concurrent use. Like the real service, HSM changes one node at a time,
// so an error may leave some of several nodes changed.
func (c *Cluster) Groups() crus.Groups { return groupsClient{c} }

type groupsClient struct{ c *Cluster }

// Members implements [crus.Groups].
func (f groupsClient) Members(ctx context.Context, label string) ([]string, error) {
	var list []string
	err := f.c.runCall(ctx, Call{Op: GroupRead, Name: label}, func(*Call) error {
		members, ok := f.c.compute.groups[label]
		if !ok {
			return lifecycle.Errorf(lifecycle.NotFound, "fakes.Groups", "", "No such group: %s", label)
		}
		list = slices.Clone(members)
		return nil
	})
	return list, err
}

// ChangeGroup adds a node to a group, or removes the node, for HTTP servers. Errors: Conflict for adding a member again,
// NotFound for removing a node that is not a member, and for an unknown group.
func (c *Cluster) ChangeGroup(ctx context.Context, label, xname string, in bool) error {
	return c.runCall(ctx, Call{Op: GroupChange, Name: label, Writes: true, Detail: xname}, func(*Call) error {
		members, ok := c.compute.groups[label]
		has := slices.Contains(members, xname)
		switch {
		case !ok:
			return lifecycle.Errorf(lifecycle.NotFound, "fakes.Groups", "", "No such group: %s", label)
		case in && has:
			return lifecycle.Errorf(lifecycle.Conflict, "fakes.Groups", "", "operation would conflict with an existing member in the same group.")
		case in:
			c.compute.groups[label] = append(members, xname)
		case !has:
			return lifecycle.Errorf(lifecycle.NotFound, "fakes.Groups", "", "group has no such member.")
		default:
			c.compute.groups[label] = slices.DeleteFunc(members, func(x string) bool { return x == xname })
		}
		return nil
	})
}

func (f groupsClient) setMembership(ctx context.Context, label string, xnames []string, in bool) error {
	is, err := f.Members(ctx, label)
	if err != nil {
		return err
	}
	for _, x := range xnames {
		if slices.Contains(is, x) == in {
			continue
		}
		if err := f.c.ChangeGroup(ctx, label, x, in); err != nil {
			return err
		}
	}
	return nil
}

// Add implements [crus.Groups].
func (f groupsClient) Add(ctx context.Context, label string, xnames []string) error {
	return f.setMembership(ctx, label, xnames, true)
}

// Remove implements [crus.Groups].
func (f groupsClient) Remove(ctx context.Context, label string, xnames []string) error {
	return f.setMembership(ctx, label, xnames, false)
}
