package kubeadm_test

import (
	"fmt"

	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/kubeadm"
)

// This is all the platform configuration that a stock Kubernetes site needs.
func ExampleJoin() {
	site := &ncn.Site{} // with Inventory, Exec, Installer, Kube, Backups and Journal
	site.Platform = ncn.Platform{
		Actions: []ncn.Action{kubeadm.Join(kubeadm.Config{IgnorePreflightErrors: []string{"Swap"}})},
		Note:    kubeadm.Note,
	}

	join := site.Platform.Actions[0]
	fmt.Println(join.Name, join.Phase, join.Roles, site.Check())
	// Output: kubeadm-join join [master worker] <nil>
}
