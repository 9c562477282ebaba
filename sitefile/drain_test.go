package sitefile_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

const withKubernetes = inDir + "kubeconfig: k\ninventory: kubernetes\n"

func TestDrainPolicyReachesTheLibrary(t *testing.T) {
	s, err := loadKeysIn(t, t.TempDir(), withKubernetes+`
drain:
  startFirst: 5m
  mustFinish: [app=batch]
  namespaces: {ci: {action: delete, reason: builds start again}}`)

	require.NoError(t, err)
	require.Equal(t, ncn.DrainArgs{
		StartFirst: lifecycle.Duration(5 * time.Minute), MustFinish: []string{"app=batch"},
		Namespaces: map[string]kube.Rule{"ci": {Action: kube.Delete, Reason: "builds start again"}},
	}, s.NCN.Drain)
}

func TestMistakesInTheDrainPolicy(t *testing.T) {
	for keys, want := range map[string]string{
		"drain: {startfirst: 5m}":                     `did you mean "startFirst"?`,
		"drain: {startFirst: true}":                   "drain.startFirst must be a duration",
		"drain: {timeout: -5m}":                       "it must be positive",
		"drain: {namespaces: {ci: {action: delete}}}": "without a reason",
		"drain: {without: [startFirst]}":              "drain.without is only for requests",
		"drain: {timeout: 1h}\ntimeouts: {drain: 2h}": "remove one of them",
	} {
		t.Run(want, func(t *testing.T) {
			_, err := loadKeysIn(t, t.TempDir(), withKubernetes+keys)

			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorContains(t, err, want)
			require.ErrorContains(t, err, "line ")
		})
	}
}
