package netboot_test

import (
	"context"
	"fmt"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/netboot"
)

// The installer shares the site's journal. With Listen set, ncn.Rebuild needs no separate server.
func ExampleNew() {
	ctx := context.Background()
	site := &ncn.Site{Journal: journal.NewMemory()} // with Inventory, Exec, Kube, Backups and Platform
	installer := netboot.New(netboot.Config{
		Journal:        site.Journal,
		Server:         bootsrv.Config{Content: bootsrv.NewDir("/srv/boot"), BaseURL: "http://10.77.0.1:8080"},
		Listen:         ":8080",
		Image:          ncn.ImageRef{Path: "debian", Version: "12"},
		AuthorizedKeys: []string{"ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIExample admin"},
	})
	defer installer.Close(ctx)
	site.Installer = installer

	status, err := installer.Status(ctx, lifecycle.Node{Name: "n1"})
	fmt.Println(status.Next.Image, status.Next.Armed, err)
	// Output: debian/12 false <nil>
}

// The shipped templates are complete except for the image files.
func ExampleLint() {
	dir, err := netboot.Templates("kickstart")
	if err != nil {
		fmt.Println(err)
		return
	}

	cfg := bootsrv.Config{Content: bootsrv.NewFS(dir)}
	findings, err := netboot.Lint(context.Background(), cfg, ncn.ImageRef{Path: "el", Version: "9"})
	for _, f := range findings {
		fmt.Println(f.File)
	}
	fmt.Println(err)
	// Output:
	// kickstarts/el-9.vmlinuz
	// kickstarts/el-9.initrd.img
	// <nil>
}
