package kubeclient_test

import (
	"context"
	"fmt"
	"net/http/httptest"
	"slices"
	"time"

	"k8s.io/client-go/rest"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakekube"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/kube/kubeclient"
)

// NewFromConfig creates a client without a clientset. It connects on the first call.
func ExampleNewFromConfig() {
	handler := fakekube.New(fakekube.Config{Cluster: fakes.New(fakes.Layout{Masters: 1, Workers: 2})})
	server := httptest.NewServer(handler)
	defer server.Close()
	defer handler.Close()

	api := kubeclient.NewFromConfig(kubeclient.Config{
		REST:         &rest.Config{Host: server.URL}, // or Kubeconfig, or InCluster
		Timeout:      time.Minute,
		MaxEvictions: 16, // concurrent evictions across all drains
	})

	err := kube.Cordon(context.Background(), api, "ncn-w001")
	n, _ := api.Node(context.Background(), "ncn-w001")
	fmt.Println(n.Unschedulable, err)
	// Output: true <nil>
}

// CheckIdentity keeps a program from acting on the wrong cluster.
func ExampleConfig_checkIdentity() {
	const staging = "sha256:5f1c" // from ReadIdentity, at installation time
	api := kubeclient.NewFromConfig(kubeclient.Config{
		REST: &rest.Config{Host: "https://127.0.0.1:6443"}, // or Kubeconfig and Context
		CheckIdentity: func(id kubeclient.Identity) error {
			if !slices.Contains(id.CAFingerprints, staging) {
				return fmt.Errorf("%s is not the staging cluster", id.Server)
			}
			return nil
		},
	})

	_, err := api.Nodes(context.Background())
	fmt.Println(err)
	// Output: https://127.0.0.1:6443 is not the staging cluster
}

// ClusterRoleYAML returns the required RBAC permissions.
func ExampleClusterRoleYAML() {
	fmt.Println(kubeclient.ClusterRoleYAML()[:len("apiVersion: rbac.authorization.k8s.io/v1")]) // | kubectl apply -f -
	// Output: apiVersion: rbac.authorization.k8s.io/v1
}
