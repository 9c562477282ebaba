package cmdinstall_test

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/cmdinstall"
)

// In this example, the boot server installs every node that has a file in a directory. Set
// ncn.Site.Installer to the installer, and a rebuild makes the calls shown below.
func Example() {
	dir, err := os.MkdirTemp("", "armed")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	installer := cmdinstall.New(cmdinstall.Config{
		Arm:    []string{"sh", "-c", `touch "$0/$NODE"`, dir},
		Disarm: []string{"sh", "-c", `rm -f "$0/$NODE"`, dir},
		Status: []string{"sh", "-ec", `cd "$0"; if [ -e "$NODE" ]; then echo armed; else echo disarmed; fi`, dir},
	})

	ctx := context.Background()
	order := ncn.InstallOrder{Node: lifecycle.Node{Name: "worker1"}}
	fmt.Println("arm:", installer.Arm(ctx, order))
	status, err := installer.Status(ctx, order.Node)
	fmt.Println("armed:", status.Next.Armed, err)
	fmt.Println("disarm:", installer.Disarm(ctx, order.Node))

	order.Image = &ncn.ImageRef{Path: "rocky", Version: "9"} // these commands do not support images
	fmt.Println("check:", lifecycle.KindOf(installer.Check(ctx, order)))
	// Output:
	// arm: <nil>
	// armed: true <nil>
	// disarm: <nil>
	// check: precondition
}
