package kube_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/kube"
)

func TestRuleOfANamespaceDecidesWhetherThePolicySkipsAPod(t *testing.T) {
	podIn := func(namespace string) (pod kube.Pod) {
		pod.Namespace = namespace
		return pod
	}
	policy := kube.Policy{Default: kube.Rule{Action: kube.Skip}, Namespaces: map[string]kube.Rule{"web": {}}}

	require.True(t, policy.Skips(podIn("db")))
	require.False(t, policy.Skips(podIn("web")))
	require.False(t, kube.Policy{}.Skips(podIn("db")))
}
