package fakekube_test

import (
	"context"
	"fmt"
	"net/http/httptest"

	"k8s.io/client-go/tools/clientcmd"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakekube"
	"github.com/ncnkit/lifecycle/kube/kubeclient"
)

func ExampleNew() {
	cluster := fakes.New(fakes.Layout{Masters: 1, Workers: 2})
	token := lifecycle.NewSecret("s3cr3t")
	api := fakekube.New(fakekube.Config{
		Cluster: cluster,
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
	client := kubeclient.NewFromConfig(kubeclient.Config{REST: config}) // or kubernetes.NewForConfig(config)

	node, err := client.Node(context.Background(), "ncn-w002")
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println(node.Name, node.KubeletVersion)
	// Output:
	// get nodes 200
	// ncn-w002 v1.24.17
}
