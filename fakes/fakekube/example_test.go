package fakekube_test

import (
	"context"
	"fmt"
	"net/http/httptest"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakekube"
)

func ExampleNew() {
	world := fakes.New(fakes.Layout{Masters: 1, Workers: 2})
	token := lifecycle.NewSecret("s3cr3t")
	api := fakekube.New(fakekube.Config{
		Cluster: world,
		Token:   token,
		OnEvent: func(e fakekube.Event) { fmt.Println(e.Verb, e.Resource, e.Status) },
	})
	server := httptest.NewTLSServer(api)
	defer server.Close()
	defer api.Close() // ends the watches first: httptest waits for them

	config, err := clientcmd.RESTConfigFromKubeConfig(fakekube.Kubeconfig(server.URL, token, server.Certificate()))
	if err != nil {
		fmt.Println(err)
		return
	}
	clients, err := kubernetes.NewForConfig(config)
	if err != nil {
		fmt.Println(err)
		return
	}
	nodes, err := clients.CoreV1().Nodes().List(context.Background(),
		metav1.ListOptions{LabelSelector: "kubernetes.io/hostname=ncn-w002"})
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println(nodes.Items[0].Name, nodes.Items[0].Status.NodeInfo.KubeletVersion)
	// Output:
	// list nodes 200
	// ncn-w002 v1.24.17
}
