package kubeclient_test

import (
	"context"
	"fmt"
	"net/http/httptest"
	"time"

	"k8s.io/client-go/rest"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakekube"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/kube/kubeclient"
)

// startExampleServer starts a fake API server for the examples.
func startExampleServer() (url string, done func()) {
	handler := fakekube.New(fakekube.Config{Cluster: fakes.New(fakes.Layout{Masters: 1, Workers: 2})})
	srv := httptest.NewServer(handler)
	return srv.URL, func() { handler.Close(); srv.CloseClientConnections(); srv.Close() }
}

// NewFromConfig makes its own client. The first call reads the file and connects.
func ExampleNewFromConfig() {
	url, done := startExampleServer()
	defer done()
	api := kubeclient.NewFromConfig(kubeclient.Config{
		REST:         &rest.Config{Host: url}, // or Kubeconfig: "/etc/kubernetes/admin.conf", or InCluster: true
		Timeout:      time.Minute,
		MaxEvictions: 16, // evictions at once, over all drains
	})

	err := kube.Cordon(context.Background(), api, "ncn-w001")
	n, _ := api.Node(context.Background(), "ncn-w001")
	fmt.Println(n.Unschedulable, err)
	// Output: true <nil>
}

// ClusterRole returns the required rights.
func ExampleClusterRoleYAML() {
	fmt.Println(kubeclient.ClusterRoleYAML()[:len("apiVersion: rbac.authorization.k8s.io/v1")]) // | kubectl apply -f -
	// Output: apiVersion: rbac.authorization.k8s.io/v1
}
