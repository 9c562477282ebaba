package kube

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
)

// RemoveTaint removes the node's taints with that key, if there are any. Options: [WithTimeout],
// [WithPollInterval].
//
// Errors: NotFound for an unknown node, Timeout if the server was unreachable, and any error from
// the API.
func RemoveTaint(ctx context.Context, api Nodes, node, key string, opts ...Option) error {
	return replaceTaints(ctx, api, node, key, nil, opts)
}

// AddTaint adds a taint to the node, replacing any existing taints with the same key. Options and
// errors are the same as for [RemoveTaint].
func AddTaint(ctx context.Context, api Nodes, node string, taint Taint, opts ...Option) error {
	return replaceTaints(ctx, api, node, taint.Key, []Taint{taint}, opts)
}

func replaceTaints(ctx context.Context, api Nodes, node, key string, with []Taint, opts []Option) error {
	if err := validateArgs(api, node, opts); err != nil {
		return err
	}
	o := newOptions(ctx, opts, shortTimeout)
	ctx, cancel := context.WithTimeout(ctx, o.timeout)
	defer cancel()

	_, err := patchNodeWithRetry(ctx, api, node, o, func(n Node) (*NodePatch, error) {
		taints := slices.DeleteFunc(slices.Clone(n.Taints), func(t Taint) bool { return t.Key == key })
		taints = append(taints, with...)
		if slices.Equal(taints, n.Taints) {
			return nil, nil
		}
		return &NodePatch{Taints: &taints}, nil
	})
	return lifecycle.Wrap(err, node)
}
