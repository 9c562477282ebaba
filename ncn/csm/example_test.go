package csm_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"github.com/ncnkit/lifecycle"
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
	inv := newTestInventory("["+slsEntryJSON("x3000c0s7b0n0", "Worker", "ncn-w001")+"]", nil)
	node, err := inv.Node(context.Background(), "ncn-w001")
	fmt.Println(node.Name, node.Role, node.XName, node.BMC, err)
	_, err = inv.Node(context.Background(), "ncn-w00")
	fmt.Println(lifecycle.KindOf(err))
	// Output:
	// ncn-w001 worker x3000c0s7b0n0 ncn-w001-mgmt <nil>
	// not found
}

func ExampleNewTokens() {
	tokens := csm.NewTokens(csm.TokensConfig{
		Gateway: "https://gw.test",
		HTTP:    newHandlerClient((&fakeKeycloak{expiry: "300", secret: "s"}).handleRequest),
		Credentials: lifecycle.StaticCredentials{
			"admin-client": {Username: "admin-client", Password: lifecycle.NewSecret("s")},
		},
		Name: "admin-client",
	})
	token, err := tokens.Token(context.Background(), false)
	fmt.Println(token, err)
	// Output: [redacted] <nil>
}

func ExampleNewCredentialsFile() {
	path := filepath.Join(os.TempDir(), fmt.Sprintf("credentials-%d.json", os.Getpid()))
	defer os.Remove(path)
	_ = os.WriteFile(path, []byte(`{"bmc/x3000c0s7b0":{"username":"root","password":"secret"}}`), 0o600)
	cred, err := csm.NewCredentialsFile(path).Credential(context.Background(), "bmc/x3000c0s7b0")
	fmt.Println(cred.Username, cred.Password, err)
	// Output: root [redacted] <nil>
}

func ExampleConfiguration() {
	cfs := csm.NewServices(csm.Config{
		Gateway: "https://gw.test", HTTP: newHandlerClient(cannedResponse{200, "", v3Body}.writeResponse),
	}).CFS
	comp, err := cfs.Component(context.Background(), "x3000c0s7b0n0")
	fmt.Println(comp.Desired, comp.Status, comp.Errors, err)
	// Output: management-23.11 pending 1 <nil>
}

func ExampleProjection() {
	cps := csm.NewServices(csm.Config{
		Gateway: "https://gw.test", HTTP: newHandlerClient(cannedResponse{200, "", deployment}.writeResponse),
	}).CPS
	all, err := cps.Projectors(context.Background(), "ncn-w001")
	fmt.Println(all, err)
	cps = csm.NewServices(csm.Config{
		Gateway: "https://gw.test", HTTP: newHandlerClient(cannedResponse{404, "", ""}.writeResponse),
	}).CPS
	_, err = cps.Projectors(context.Background())
	fmt.Println(lifecycle.KindOf(err)) // the service is not installed
	// Output:
	// [{ncn-w001 cray-cps-cm-pm-fsd8w running}] <nil>
	// not found
}
