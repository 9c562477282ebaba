// Package bootsrv is an HTTP server for nodes that boot over the network. It serves kickstart
// files, ZTP scripts, Ignition configs, installers and client packages. A [Server] is an
// [http.Handler], which any Go service can mount.
//
//	nodes, err := bootsrv.NewIndex(list) // or bootsrv/yamlnodes, bootsrv/hsmnodes
//	…
//	s := bootsrv.New(bootsrv.Config{
//		Content:  bootsrv.NewDir("/srv/boot"), // or bootsrv/s3content
//		Nodes:    nodes,
//		Ignition: ignconf.New(ignconf.Config{}),
//		BaseURL:  "http://head1.cluster.local",
//	})
//	err = s.Serve(ctx, listener) // until ctx ends
//
// Examples: ExampleServer_Serve, ExampleServer_ztp, ExampleServer_ignition and
// ExampleServer_download.
//
// [Server] lists the endpoints and the template variables, and [Server.ServeHTTP] the status codes.
// [Lint] finds mistakes before a node boots. docs/guides/boot-server.md is the guide.
//
// # Safety
//
// The endpoints are public: anybody who reaches the server can read the nodes' files. Put secrets
// behind a [Gate] of your own, restrict Config.Allow, use TLS, and keep secrets out of files where
// possible. The headers X-Forwarded-For and X-Forwarded-Proto are ignored unless the peer is in
// Config.Proxies. The server limits connections ([Server.HTTPServer]) and concurrent requests, in
// total and per client. Response time, cache memory and the audit queue are limited too. Names in
// paths are decoded once, and must then be plain names.
//
// # Where to look next
//
// [Config] configures a server, and [Limits] has its limits. Other packages can implement
// [Content], [Nodes], [Compiler], [Source], [Converter] and [Gate]; package bootsrvtest has tests
// for [Content] and [Nodes].
package bootsrv

// Source files:
//
//	config.go server.go connections.go    Config and Limits; Server and the path of a request; the listener
//	router.go client.go identify.go       path to endpoint; the client's address; the client's node
//	endpoint.go                           types and helpers that the endpoints share
//	reply.go refusal.go audit.go          responses; error responses; the audit queue
//	kickstart.go ztp.go ignition.go       endpoints of the boot
//	install.go installer.go               endpoints below /install: head node and repository; client installer
//	download.go password.go               client packages; the password check
//	director.go                           /boot, for package ncn/netboot
//	content.go dir.go fs.go               Content, and its implementations in a directory and in memory
//	filecache.go render.go                cached files; rendered and compiled configs
//	remote.go urlsource.go egress.go      cached remote configs; their source over HTTPS; allowed hosts
//	node.go groups.go index.go            nodes; inherited attributes; lookups
//	lint.go lint_script.go explain.go     checks before nodes boot
//
//	internal/render      templates and escaping
//	internal/packages    package file names and versions; the pool of conversions
//	internal/installer   shell scripts of the client installer
//	internal/nodekey     normal forms of MAC addresses, UUIDs and other keys
//	internal/ratelimit   limits for concurrent requests and password guesses
//	internal/reload      periodic reloads of nodes
//	internal/redact      removal of credentials from texts
//	internal/fileinfo    inodes, hard links and versions of files
//
// Each test file is named after the file that it tests. The tests of the whole server are in
// conformance_test.go (all endpoints), hostile*_test.go (attacks), storm_test.go (many nodes at
// once), adapters_test.go (with the subpackages) and bench_test.go.
