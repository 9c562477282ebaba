package bootsrv_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"

	"github.com/ncnkit/lifecycle/bootsrv"
)

// newExampleContent makes a directory with two files, and a node that uses them.
func newExampleContent() (dir string, nodes *bootsrv.Index, err error) {
	if dir, err = os.MkdirTemp("", "boot"); err != nil {
		return "", nil, err
	}
	if err = os.Mkdir(filepath.Join(dir, "kickstarts"), 0o755); err != nil {
		return "", nil, err
	}
	for name, text := range map[string]string{
		"compute.ks.tmpl": "network --hostname={{.name}}\nrootpw --iscrypted {{sh .attr.root_hash}}\n",
		"leaf.sh":         "#!/bin/bash\n# CUMULUS-AUTOPROVISIONING\nreload\n",
	} {
		if err = os.WriteFile(filepath.Join(dir, "kickstarts", name), []byte(text), 0o644); err != nil {
			return "", nil, err
		}
	}
	nodes, err = bootsrv.NewIndex([]bootsrv.Node{
		{Name: "n1", UID: "u1", Addrs: []netip.Addr{netip.MustParseAddr("192.0.2.1")}, Attributes: map[string]string{"root_hash": "$6$salt$hash"}},
		{Name: "leaf1", UID: "u2", Addrs: []netip.Addr{netip.MustParseAddr("192.0.2.2")}, Attributes: map[string]string{"_boot_config": "ztp:leaf.sh"}},
	})
	return dir, nodes, err
}

// A template is rendered for the node that asks.
func ExampleNewDir() {
	dir, nodes, err := newExampleContent()
	if err != nil {
		fmt.Println(err)
		return
	}
	defer os.RemoveAll(dir)
	server := bootsrv.New(bootsrv.Config{Content: bootsrv.NewDir(dir), Nodes: nodes})

	r := httptest.NewRequest(http.MethodGet, "/kickstart/compute.ks", nil)
	r.RemoteAddr = "192.0.2.1:40000"
	w := httptest.NewRecorder()
	server.ServeHTTP(w, r)
	fmt.Print(w.Body)
	// Output:
	// network --hostname=n1
	// rootpw --iscrypted '$6$salt$hash'
}

func ExampleLint() {
	dir, nodes, err := newExampleContent()
	if err != nil {
		fmt.Println(err)
		return
	}
	defer os.RemoveAll(dir)
	found, err := bootsrv.Lint(context.Background(), bootsrv.Config{Content: bootsrv.NewDir(dir), Nodes: nodes})
	if err != nil {
		fmt.Println(err)
		return
	}
	for _, f := range found {
		fmt.Println(f)
	}
	// Output:
	// warning: kickstarts/leaf.sh: does not end with exit 0: its last command decides whether a switch runs it again
}

func ExampleExplain() {
	dir, nodes, err := newExampleContent()
	if err != nil {
		fmt.Println(err)
		return
	}
	defer os.RemoveAll(dir)
	e, err := bootsrv.Explain(context.Background(), bootsrv.Config{Content: bootsrv.NewDir(dir), Nodes: nodes}, "leaf1")
	if err != nil {
		fmt.Println(err)
		return
	}
	for _, s := range e.Served[:2] {
		fmt.Println(s.Path, s.Status, s.Source)
	}
	// Output:
	// /ztp/script 200 kickstarts/leaf.sh
	// /ignition/bin 404
}
