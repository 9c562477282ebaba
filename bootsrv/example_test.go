package bootsrv_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
)

func ExampleServer() {
	dir, err := os.MkdirTemp("", "boot")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer os.RemoveAll(dir)
	_ = os.Mkdir(filepath.Join(dir, "kickstarts"), 0o755)
	_ = os.WriteFile(filepath.Join(dir, "kickstarts/compute.ks.tmpl"), []byte("network --hostname={{.name}}\n"), 0o644)

	nodes, err := bootsrv.NewIndex([]bootsrv.Node{{Name: "n1", Addrs: []netip.Addr{netip.MustParseAddr("192.0.2.1")}}})
	if err != nil {
		fmt.Println(err)
		return
	}
	s := bootsrv.New(bootsrv.Config{
		Content: bootsrv.NewDir(dir),
		Nodes:   nodes,
		Audit:   func(f bootsrv.FetchRecord) { fmt.Println(f.Node, "fetched", f.Endpoint, f.Name, f.Status) },
	})

	w := httptest.NewRecorder() // asks from 192.0.2.1
	s.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/kickstart/compute.ks", nil))
	fmt.Print(w.Body)
	_ = s.Close(context.Background())
	// Output:
	// network --hostname=n1
	// n1 fetched kickstart compute.ks 200
}

func ExampleServer_HTTPServer() {
	s := bootsrv.New(bootsrv.Config{Content: bootsrv.NewDir("/srv/boot")})
	server := s.HTTPServer("127.0.0.1:8080")
	fmt.Println(server.Addr, server.ReadHeaderTimeout)
	// Output: 127.0.0.1:8080 10s
}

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
		{
			Name: "n1", UID: "u1", Addrs: []netip.Addr{netip.MustParseAddr("192.0.2.1")},
			Attributes: map[string]string{"root_hash": "$6$salt$hash"},
		},
		{
			Name: "leaf1", UID: "u2", Addrs: []netip.Addr{netip.MustParseAddr("192.0.2.2")},
			Attributes: map[string]string{"_boot_config": "ztp:leaf.sh"},
		},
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

func ExampleNewIndex() {
	nodes, err := bootsrv.NewIndex([]bootsrv.Node{
		{Name: "leaf-1", Addrs: []netip.Addr{netip.MustParseAddr("10.1.0.8")}, MACs: []string{"3C-EC-EF-00-00-01"}},
	})
	if err != nil {
		fmt.Println(err)
		return
	}
	n, err := nodes.Find(context.Background(), bootsrv.ByMAC, "3cec.ef00.0001")
	fmt.Println(n.Name, err)
	_, err = nodes.Find(context.Background(), bootsrv.ByAddr, "10.1.0.9")
	fmt.Println(errors.Is(err, lifecycle.NotFound))
	// Output:
	// leaf-1 <nil>
	// true
}

func ExampleResolveGroups() {
	nodes, err := bootsrv.ResolveGroups(
		[]bootsrv.Node{{Name: "leaf-1", Groups: []string{"leaves"}, Attributes: map[string]string{"rack": "4"}}},
		[]bootsrv.Group{
			{Name: "switches", Attributes: map[string]string{"ntp": "10.1.0.1", "_boot_config": "ztp:switch.sh"}},
			{
				Name: "leaves", Groups: []string{"switches"},
				Attributes: map[string]string{"_boot_config": "ztp:leaf.sh"},
			},
		})
	fmt.Println(nodes[0].Attributes, err)
	// Output: map[_boot_config:ztp:leaf.sh ntp:10.1.0.1 rack:4] <nil>
}

func ExampleNewURLSource() {
	source := bootsrv.NewURLSource(bootsrv.URLConfig{Egress: bootsrv.Egress{
		Hosts:   []string{"configs.example.com", ".mirror.example.com"},
		Private: []netip.Prefix{netip.MustParsePrefix("10.1.0.0/16")}, // the mirror's
	}})
	for _, url := range []string{"https://169.254.169.254/latest/meta-data", "https://2852039166/latest/meta-data"} {
		_, _, err := source.Fetch(context.Background(), url, 1<<20)
		fmt.Println(errors.Is(err, lifecycle.Denied), errors.Is(err, lifecycle.Invalid))
	}
	// Output:
	// true false
	// false true
}

func ExampleEgress() {
	e := bootsrv.Egress{Hosts: []string{".mirror.example.com"}}
	fmt.Println(e.CheckHostAllowed("a.mirror.example.com"))
	fmt.Println(errors.Is(e.CheckHostAllowed("mirror.example.com.evil.test"), lifecycle.Denied))
	// Output:
	// <nil>
	// true
}
