package clientgo_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/fake"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/fakekube"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/kube/kubeclient"
)

func TestNewUsesTheCredentialsOfTheClientset(t *testing.T) {
	clientset, _, _ := startTestServer(t, fakekube.Config{Cluster: newTestCluster(t), Token: lifecycle.NewSecret("t")})

	n, err := kubeclient.New(clientset).Node(t.Context(), "ncn-w001")

	require.NoError(t, err)
	require.Equal(t, "ncn-w001", n.Name)
	isReady, _ := n.Ready()
	require.True(t, isReady)
}

func TestClientsetWithoutARESTClientIsInvalid(t *testing.T) {
	for name, clientset := range map[string]kubernetes.Interface{"nil": nil, "fake": fake.NewClientset()} {
		t.Run(name, func(t *testing.T) {
			api := kubeclient.New(clientset)

			_, err := api.Node(t.Context(), "w1")

			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorIs(t, api.WatchPods(t.Context(), kube.PodQuery{}, "1", nil), lifecycle.Invalid)
		})
	}
}
