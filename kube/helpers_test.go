package kube_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// runInSynctest runs f with its own clock, and fails when goroutines are left.
func runInSynctest(t *testing.T, f func(*testing.T)) {
	t.Helper()
	defer goleak.VerifyNone(t, goleak.IgnoreCurrent())
	synctest.Test(t, f)
}

func markDeleting(p *kube.Pod)  { p.Deleting = time.Now() }
func markSucceeded(p *kube.Pod) { p.Phase = kube.Succeeded }
func markMirrorPod(p *kube.Pod) {
	p.Annotations = map[string]string{"kubernetes.io/config.mirror": "x"}
}
func addEmptyDirs(p *kube.Pod)    { p.EmptyDirs = []string{"cache", "tmp"} }
func moveToOtherNode(p *kube.Pod) { p.Node = "ncn-w002" }
func setKruiseOwner(p *kube.Pod)  { p.Owners[0].APIVersion = "apps.kruise.io/v1alpha1" }
func addFinalizer(p *kube.Pod)    { p.Finalizers = []string{"example.com/volume"} }

func withNamespaceRules(rules map[string]kube.Rule) kube.Option {
	return kube.WithPolicy(kube.Policy{Namespaces: rules})
}

// assertCordoned checks that the node is cordoned, and that the cordon has an owner's mark.
func assertCordoned(t *testing.T, api *stubAPI) {
	t.Helper()
	node := api.getNode(testNode)
	require.True(t, node.Unschedulable)
	require.NotEmpty(t, node.Annotations[cordonMarkKey])
}

// assertUncordoned checks that neither a cordon nor its mark is left.
func assertUncordoned(t *testing.T, api *stubAPI) {
	t.Helper()
	node := api.getNode(testNode)
	require.False(t, node.Unschedulable)
	require.Empty(t, node.Annotations[cordonMarkKey])
}

func assertStuckError(t *testing.T, err error, kind lifecycle.Kind) *kube.StuckError {
	t.Helper()
	require.Equal(t, kind, lifecycle.KindOf(err), "%v", err)
	stuck := (*kube.StuckError)(nil)
	require.ErrorAs(t, err, &stuck)
	require.Equal(t, testNode, stuck.Node)
	return stuck
}

func unavailableError(verb, name string) error {
	return lifecycle.Unavailable.Errorf("%s %s: connection refused", verb, name)
}

func failOnVerb(verb string, err error) func(string, string) error {
	return func(v, _ string) error {
		if v == verb {
			return err
		}
		return nil
	}
}

func alwaysPoweredOff(context.Context) (bool, error)  { return true, nil }
func neverPoweredOff(context.Context) (bool, error)   { return false, nil }
func failingPowerCheck(context.Context) (bool, error) { return true, errors.New("BMC is mute") }
