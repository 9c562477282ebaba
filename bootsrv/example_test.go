package bootsrv_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"testing/fstest"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/ignconf"
)

// A template in a directory is rendered for the requesting node.
func ExampleNewDir() {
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

	w := httptest.NewRecorder() // httptest sends requests from 192.0.2.1
	s.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/kickstart/compute.ks", nil))
	_ = s.Close(context.Background()) // waits for the audit
	fmt.Print(w.Body)
	// Output:
	// n1 fetched kickstart compute.ks 200
	// network --hostname=n1
}

func ExampleServer_HTTPServer() {
	s := bootsrv.New(bootsrv.Config{Content: bootsrv.NewDir("/srv/boot")})
	server := s.HTTPServer("127.0.0.1:8080")
	fmt.Println(server.Addr, server.ReadHeaderTimeout)
	// Output: 127.0.0.1:8080 10s
}

// Lint finds mistakes before a node boots.
func ExampleLint() {
	content := bootsrv.NewFS(fstest.MapFS{ // or bootsrv.NewDir
		"kickstarts/leaf.sh": {Data: []byte("#!/bin/bash\n# CUMULUS-AUTOPROVISIONING\nreload\n")},
	})
	nodes, err := bootsrv.NewIndex([]bootsrv.Node{{
		Name: "leaf1", UID: "u1", Addrs: []netip.Addr{netip.MustParseAddr("192.0.2.1")},
		Attributes: map[string]string{"_boot_config": "ztp:leaf.sh"},
	}})
	if err != nil {
		log.Fatal(err)
	}

	found, err := bootsrv.Lint(context.Background(), bootsrv.Config{Content: content, Nodes: nodes})
	if err != nil {
		log.Fatal(err)
	}

	for _, f := range found {
		fmt.Println(f)
	}
	// Output:
	// warning: kickstarts/leaf.sh: does not end with exit 0: its last command decides whether a switch runs it again
}

// Explain lists the responses that a node would get.
func ExampleExplain() {
	content := bootsrv.NewFS(fstest.MapFS{ // or bootsrv.NewDir
		"kickstarts/leaf.sh": {Data: []byte("#!/bin/bash\n# CUMULUS-AUTOPROVISIONING\nexit 0\n")},
	})
	nodes, err := bootsrv.NewIndex([]bootsrv.Node{{
		Name: "leaf1", UID: "u1", Addrs: []netip.Addr{netip.MustParseAddr("192.0.2.1")},
		Attributes: map[string]string{"_boot_config": "ztp:leaf.sh"},
	}})
	if err != nil {
		log.Fatal(err)
	}

	e, err := bootsrv.Explain(context.Background(), bootsrv.Config{Content: content, Nodes: nodes}, "leaf1")
	if err != nil {
		log.Fatal(err)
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
		Private: []netip.Prefix{netip.MustParsePrefix("10.1.0.0/16")}, // the mirror's network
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

// Serve a kickstart file. The server knows the node by its address.
func ExampleServer_Serve() {
	content := bootsrv.NewFS(fstest.MapFS{ // or bootsrv.NewDir
		"kickstarts/compute.ks.tmpl": {Data: []byte("network --hostname={{.name}}\n")},
	})
	nodes, err := bootsrv.NewIndex([]bootsrv.Node{{
		Name: "n1", UID: "u1", Addrs: []netip.Addr{netip.MustParseAddr("127.0.0.1")},
	}})
	if err != nil {
		log.Fatal(err)
	}

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}
	server := bootsrv.New(bootsrv.Config{Content: content, Nodes: nodes})
	ctx, stop := context.WithCancel(context.Background())
	served := make(chan error)
	go func() { served <- server.Serve(ctx, listener) }()

	reply, err := http.Get("http://" + listener.Addr().String() + "/kickstart/compute.ks")
	if err != nil {
		log.Fatal(err)
	}
	defer reply.Body.Close()
	_, _ = io.Copy(os.Stdout, reply.Body)

	stop()
	fmt.Println("serve:", <-served)
	// Output:
	// network --hostname=n1
	// serve: <nil>
}

// A switch fetches its script for zero-touch provisioning (ZTP).
func ExampleServer_ztp() {
	content := bootsrv.NewFS(fstest.MapFS{ // or bootsrv.NewDir
		"kickstarts/leaf.sh": {Data: []byte("#!/bin/bash\n# CUMULUS-AUTOPROVISIONING\nexit 0\n")},
	})
	nodes, err := bootsrv.NewIndex([]bootsrv.Node{{
		Name: "leaf1", UID: "u1", Addrs: []netip.Addr{netip.MustParseAddr("192.0.2.1")},
		Attributes: map[string]string{"_boot_config": "ztp:leaf.sh"},
	}})
	if err != nil {
		log.Fatal(err)
	}

	server := bootsrv.New(bootsrv.Config{Content: content, Nodes: nodes})
	defer server.Close(context.Background())

	reply := httptest.NewRecorder()
	server.ServeHTTP(reply, httptest.NewRequest(http.MethodGet, "/ztp/script", nil)) // from 192.0.2.1
	fmt.Print(reply.Body)
	// Output:
	// #!/bin/bash
	// # CUMULUS-AUTOPROVISIONING
	// exit 0
}

// A node gets the config that its attribute _ignition names. Butane is translated to Ignition.
func ExampleServer_ignition() {
	content := bootsrv.NewFS(fstest.MapFS{ // or bootsrv.NewDir
		"kickstarts/compute.bu": {Data: []byte("variant: fcos\nversion: 1.4.0\n")},
	})
	nodes, err := bootsrv.NewIndex([]bootsrv.Node{{
		Name: "n1", UID: "u1", Addrs: []netip.Addr{netip.MustParseAddr("192.0.2.1")},
		Attributes: map[string]string{"_ignition": "compute.bu"},
	}})
	if err != nil {
		log.Fatal(err)
	}

	server := bootsrv.New(bootsrv.Config{Content: content, Nodes: nodes, Ignition: ignconf.New(ignconf.Config{})})
	defer server.Close(context.Background())

	reply := httptest.NewRecorder()
	server.ServeHTTP(reply, httptest.NewRequest(http.MethodGet, "/ignition/u1", nil)) // from 192.0.2.1
	fmt.Print(reply.Body)
	// Output: {"ignition":{"version":"3.3.0"}}
}

// A client asks for a package by its name, and gets the newest version.
func ExampleServer_download() {
	content := bootsrv.NewFS(fstest.MapFS{ // or bootsrv.NewDir
		"clientpkgs/rpm/agent-1.9-1.x86_64.rpm":  {Data: []byte("version 1.9")},
		"clientpkgs/rpm/agent-1.10-1.x86_64.rpm": {Data: []byte("version 1.10")},
	})
	server := bootsrv.New(bootsrv.Config{Content: content})
	defer server.Close(context.Background())

	reply := httptest.NewRecorder()
	server.ServeHTTP(reply, httptest.NewRequest(http.MethodGet, "/install/client/download/rpm/agent", nil))
	fmt.Print(reply.Body)
	// Output: version 1.10
}
