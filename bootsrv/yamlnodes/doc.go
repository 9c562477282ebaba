// Package yamlnodes reads the list of nodes for package bootsrv from a directory of YAML files, and
// reloads changed files.
//
//	nodes := yamlnodes.New(yamlnodes.Config{Dir: "/etc/bootsrv/nodes", OnError: func(err error) { log.Warn("nodes", "error", err) }})
//	if err := nodes.Load(ctx); err != nil { … }
//	go nodes.Run(ctx, 2*time.Second)
//	srv := bootsrv.New(bootsrv.Config{Nodes: nodes, …})
//
// The package reads all files in the directory with the extension .yaml or .yml, except names that
// begin with a dot. Subdirectories are ignored. A file has groups, nodes or both, and may refer to
// groups in other files:
//
//	groups:
//	  - name: leaves
//	    attributes:
//	      _boot_config: ztp:leaf.sh
//	nodes:
//	  - name: leaf-1
//	    uid: c1bf1574-9d72-4105-bce9-e07a3d79cb69
//	    addresses: [10.1.0.8]
//	    macs: [3c:ec:ef:00:00:01]
//	    uuid: 00000000-0000-0000-0000-3cecef000001
//	    serial: MT2115
//	    arch: x86_64
//	    groups: [leaves]
//	    attributes:
//	      rack: 4
//
// Only name is required. Values are always strings, without YAML's type conversions: the rack is
// "4", and on is "on". See [bootsrv.ResolveGroups] for the precedence of attributes.
//
// Files are checked strictly, because a mistake can keep a node from booting. Unknown or duplicate
// fields, anchors, aliases, tags and multiple documents in a file are errors. So are files that are
// not regular or too large, and links out of the directory. If one file has an error, no file is
// loaded, and the old nodes stay in use.
package yamlnodes
