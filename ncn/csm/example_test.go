package csm_test

import (
	"context"
	"fmt"
	"log"
	"net/http/httptest"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakehttp"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

// Configure does no I/O. A service that is left out has no actions.
func ExampleConfigure() {
	services := csm.NewServices(csm.Config{Gateway: "https://api-gw-service-nmn.local"})
	services.CFS = nil
	site := &ncn.Site{} // with Exec, Power, Kube, Etcd, Backups and Journal
	csm.Configure(site, services)

	for _, action := range site.Platform.Actions {
		if action.Phase == ncn.Off {
			fmt.Println(action.Name)
		}
	}
	// Output:
	// join-command-again
	// iscsi-logout
}

func ExampleNewServices_inventory() {
	cluster := fakes.New(fakes.Layout{Workers: 1})
	gw := httptest.NewServer(fakehttp.New(fakehttp.Config{Cluster: cluster}))
	defer gw.Close()

	services := csm.NewServices(csm.Config{Gateway: gw.URL, HTTP: gw.Client()})
	node, err := services.Inventory.Node(context.Background(), "ncn-w001")
	fmt.Println(node.Name, node.Role, node.XName, node.BMC, err)
	// Output: ncn-w001 worker x3000c0s1b0n0 ncn-w001-mgmt <nil>
}

func ExampleNewTokens() {
	secret := lifecycle.NewSecret("s3cr3t")
	cluster := fakes.New(fakes.Layout{Workers: 1})
	gw := httptest.NewServer(fakehttp.New(fakehttp.Config{Cluster: cluster, ClientSecret: secret}))
	defer gw.Close()

	tokens := csm.NewTokens(csm.TokensConfig{
		Gateway: gw.URL, HTTP: gw.Client(), Name: "admin-client",
		Credentials: lifecycle.StaticCredentials{"admin-client": {Username: "admin-client", Password: secret}},
	})

	const fresh = false // a cached token is acceptable
	token, err := tokens.Token(context.Background(), fresh)
	fmt.Println(token, err)
	// Output: [redacted] <nil>
}

func ExampleConfiguration() {
	cluster := fakes.New(fakes.Layout{Workers: 1})
	gw := httptest.NewServer(fakehttp.New(fakehttp.Config{Cluster: cluster}))
	defer gw.Close()

	services := csm.NewServices(csm.Config{Gateway: gw.URL, HTTP: gw.Client()})
	component, err := services.CFS.Component(context.Background(), cluster.Machine("ncn-w001").XName())
	fmt.Println(component.Status, err)
	// Output: configured <nil>
}

func ExampleProjection() {
	cluster := fakes.New(fakes.Layout{Workers: 1})
	gw := httptest.NewServer(fakehttp.New(fakehttp.Config{Cluster: cluster}))
	defer gw.Close()

	services := csm.NewServices(csm.Config{Gateway: gw.URL, HTTP: gw.Client()})
	projectors, err := services.CPS.Projectors(context.Background(), "ncn-w001")
	if err != nil {
		log.Fatal(err)
	}
	for _, p := range projectors {
		fmt.Println(p.Node, p.State)
	}
	// Output: ncn-w001 running
}
