package kube

import (
	"context"
	"errors"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// cordonedBy is the annotation with the owner of a cordon: the owner, a space, and the epoch of its driver.
const cordonedBy = "lifecycle.ncnkit.io/cordoned-by"

// administrator is the owner of a cordon without our annotation.
const administrator = "an administrator"

// Cordon marks a node as unschedulable, and records the owner of the cordon in the annotation lifecycle.ncnkit.io/cordoned-by. If
// somebody else has cordoned the node, Cordon changes nothing, and returns nil. Options: [WithOwner], [WithTimeout], [WithPoll].
//
// Errors: Conflict when a later driver of the same run has cordoned the node, NotFound for an unknown node, Timeout when the
// server could not be reached, and those of the API.
func Cordon(ctx context.Context, api API, node string, opts ...Option) error {
	const op = "kube.Cordon"
	if err := usable(op, api, node); err != nil {
		return err
	}
	o := newOptions(ctx, opts, shortTimeout)
	ctx, cancel := context.WithTimeout(ctx, o.timeout)
	defer cancel()
	_, _, err := cordon(ctx, api, node, o)
	return lifecycle.Wrap(err, op, node)
}

// cordon returns the node, and reports whether this call cordoned it or may have.
func cordon(ctx context.Context, api Nodes, node string, o options) (now Node, did bool, err error) {
	now, err = change(ctx, api, node, o, func(n Node) (*NodePatch, error) {
		m, marked := markOf(n)
		if marked && o.older(m) {
			return nil, o.superseded(m)
		}
		if n.Unschedulable && (!marked || !o.owns(m) || m.epoch >= o.epoch) {
			return nil, nil
		}
		did = did || !n.Unschedulable
		text := mark{o.owner, o.epoch}.String()
		return &NodePatch{Unschedulable: ptr(true), Annotations: map[string]*string{cordonedBy: &text}}, nil
	})
	return now, did, err
}

// Uncordon undoes a cordon that [Cordon] made for the same owner. The cordon of anybody else is kept, and Uncordon returns nil,
// as for a node that does not exist. Options are those of Cordon and [AnyOwner]; errors are those of Cordon.
func Uncordon(ctx context.Context, api API, node string, opts ...Option) error {
	const op = "kube.Uncordon"
	if err := usable(op, api, node); err != nil {
		return err
	}
	o := newOptions(ctx, opts, shortTimeout)
	ctx, cancel := context.WithTimeout(ctx, o.timeout)
	defer cancel()
	return lifecycle.Wrap(uncordon(ctx, api, node, o), op, node)
}

func uncordon(ctx context.Context, api Nodes, node string, o options) error {
	_, err := change(ctx, api, node, o, func(n Node) (*NodePatch, error) {
		undo := &NodePatch{Unschedulable: ptr(false), Annotations: map[string]*string{cordonedBy: nil}}
		m, marked := markOf(n)
		switch {
		case !marked || m.epoch == foreign || !o.owns(m) && !o.anyOwner:
			return nil, nil
		case o.older(m):
			return nil, o.superseded(m)
		}
		return undo, nil
	})
	if errors.Is(err, lifecycle.NotFound) {
		return nil
	}
	return err
}

// mark is the content of the annotation.
type mark struct {
	owner string
	epoch int64 // 0 outside a run; foreign when [Cordon] did not write it
}

// foreign is the epoch of an annotation that [Cordon] did not write. The owner is then the whole text, and matches no run.
const foreign = -1

func (m mark) String() string {
	if m.epoch == foreign {
		return m.owner
	}
	return m.owner + " " + strconv.FormatInt(m.epoch, 10)
}

// markOf reads the annotation. A cordon by another client has no mark, even if the annotation of an earlier cordon is left:
// kubectl uncordon does not remove the annotation.
func markOf(n Node) (mark, bool) {
	text, ok := n.Annotations[cordonedBy]
	if !ok || n.Unschedulable && n.CordonManager != "" && n.CordonManager != FieldManager {
		return mark{}, false
	}
	return parseMark(text), true
}

func parseMark(text string) mark {
	i := strings.LastIndexByte(text, ' ')
	if i <= 0 { // an owner has a name
		return mark{text, foreign}
	}
	epoch, err := strconv.ParseInt(text[i+1:], 10, 64)
	if m := (mark{text[:i], epoch}); err == nil && epoch >= 0 && m.String() == text {
		return m
	}
	return mark{text, foreign}
}

// CordonedBy returns the owner that [Cordon] recorded, or "" when the node is not cordoned, or was cordoned without this package.
func CordonedBy(n Node) string {
	if m, ok := markOf(n); ok && m.epoch != foreign && n.Unschedulable {
		return m.owner
	}
	return ""
}

// CordonedOutsideRun reports whether [Cordon] or [Drain] cordoned the node outside a run, and without [WithOwner]. Nobody in
// particular owns such a cordon.
func CordonedOutsideRun(n Node) bool {
	m, ok := markOf(n)
	return ok && n.Unschedulable && m == mark{owner: defaultOwner}
}

// CordonedInRun reports whether a step of a run cordoned the node. [CordonedBy] names the owner.
func CordonedInRun(n Node) bool {
	m, ok := markOf(n)
	return ok && n.Unschedulable && m.epoch > 0
}

// whose names the owner of the node's cordon, for people.
func whose(n Node) string {
	if m, ok := markOf(n); ok && m.owner != "" {
		return m.owner
	}
	return administrator
}

func (o options) owns(m mark) bool { return m.epoch != foreign && m.owner == o.owner }

// older reports whether a later driver of our run has made the mark. Outside a run there is no epoch, and a person decides.
func (o options) older(m mark) bool {
	return o.owns(m) && o.epoch > 0 && m.epoch > o.epoch
}

func (o options) superseded(m mark) error {
	return lifecycle.Errorf(lifecycle.Conflict, "", "",
		"a later driver of %s has marked the node (epoch %d, ours is %d); nothing was changed: leave the node to that driver", m.owner, m.epoch, o.epoch)
}
