package hsmnodes_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"

	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/hsmnodes"
)

func Example() {
	responses := map[string]string{ // a fake HSM
		"/hsm/v2/State/Components": `{"Components": [
			{"ID": "x1000c0s0b0n0", "Type": "Node", "Role": "Compute", "Arch": "ARM"}]}`,
		"/hsm/v2/Inventory/EthernetInterfaces": `[
			{"ComponentID": "x1000c0s0b0n0", "MACAddress": "98:03:9b:00:00:01"}]`,
	}
	hsm := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, responses[r.URL.Path])
	}))
	defer hsm.Close()

	nodes := hsmnodes.New(hsmnodes.Config{
		URL: hsm.URL + "/hsm/v2", HTTP: hsm.Client(),
		Groups: []bootsrv.Group{{Name: "Compute", Attributes: map[string]string{"_ignition": "compute.ign"}}},
		Overlay: func(c hsmnodes.Component, n *bootsrv.Node) bool {
			n.Groups = []string{c.Role}
			return c.Role == "Compute"
		},
	})

	ctx := context.Background()
	if err := nodes.Load(ctx); err != nil { // and go nodes.Run(ctx, time.Minute)
		fmt.Println(err)
		return
	}

	n, err := nodes.Find(ctx, bootsrv.ByMAC, "98:03:9b:00:00:01")
	fmt.Println(n.Name, n.Arch, n.Attributes, err)
	// Output: x1000c0s0b0n0 aarch64 map[_ignition:compute.ign] <nil>
}
