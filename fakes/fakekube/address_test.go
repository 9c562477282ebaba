package fakekube_test

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakekube"
)

func TestNodeHasItsConfiguredAddressOrAnUndialableOne(t *testing.T) {
	h := fakekube.New(fakekube.Config{
		Cluster:   fakes.New(fakes.Layout{Masters: 1, Workers: 1}),
		NodeAddrs: map[string]string{"ncn-w001": "127.0.0.1:2201"},
	})

	for name, want := range map[string]string{"ncn-w001": "127.0.0.1:2201", "ncn-m001": "127.0.0.1:0"} {
		t.Run(name, func(t *testing.T) {
			var node corev1.Node
			require.NoError(t, json.Unmarshal(sendRequest(h, "GET", "/api/v1/nodes/"+name, "").Body.Bytes(), &node))

			require.Equal(t, corev1.NodeAddress{Type: corev1.NodeInternalIP, Address: want}, node.Status.Addresses[0])
		})
	}
}
