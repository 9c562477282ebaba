package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// nodesExample explains the files with nodes by one.
const nodesExample = `groups:
  - name: compute
    attributes:              # for all nodes of the group; templates use them
      timezone: UTC
nodes:
  - name: n1
    uid: n1                  # the node fetches /ignition/n1
    addresses: [127.0.0.1]   # the node's addresses; here this machine, to try it
    arch: x86_64
    groups: [compute]
    attributes:
      _ignition: node.butane # a file in kickstarts/, without .tmpl
`

// bootExample is what init writes.
var bootExample = map[string]string{
	"nodes/nodes.yaml": nodesExample,
	"root/kickstarts/node.ks.tmpl": `# Kickstart file of {{.name}}
lang en_US.UTF-8
timezone {{.attr.timezone}} --utc
network --bootproto=dhcp --hostname={{.name}}
`,
	"root/kickstarts/node.butane.tmpl": `variant: fcos
version: 1.5.0
storage:
  files:
    - path: /etc/hostname
      mode: 0644
      contents:
        inline: {{yaml .name}}
`,
}

// Help shows what a file with nodes looks like.
func (*bootServeCmd) Help() string {
	return "Nodes are described in YAML files, which are read again when they change:\n\n    " +
		strings.ReplaceAll(strings.TrimSpace(nodesExample), "\n", "\n    ") + "\n\nFor a bucket, set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL in the environment."
}

type bootInitCmd struct {
	Dir string `arg:"" help:"New directory for the example." type:"path"`
}

// Run writes the example, and says how to serve it. Files that are there already are never replaced.
func (c *bootInitCmd) Run(_ context.Context, a *app) error {
	for name := range bootExample {
		path := filepath.Join(c.Dir, name)
		if _, err := os.Lstat(path); err == nil {
			return failed("bootsrv init", lifecycle.Errorf(lifecycle.Conflict, "ncnctl", "", "%s is there already: name a new directory", path))
		}
	}
	for name, text := range bootExample {
		if err := writeNew(filepath.Join(c.Dir, name), text); err != nil {
			return failed("bootsrv init", err)
		}
	}
	root, nodes := filepath.Join(c.Dir, "root"), filepath.Join(c.Dir, "nodes")
	fmt.Fprintf(a.stdout, "Serve it:  %s\n", words([]string{"ncnctl", "bootsrv", "serve", "--root", root, "--nodes", nodes}))
	fmt.Fprintln(a.stdout, "Ask it:    curl http://127.0.0.1:8080/kickstart/node.ks")
	fmt.Fprintf(a.stdout, "Then write your nodes into %s, and serve them with --listen :80\n", filepath.Join(nodes, "nodes.yaml"))
	return nil
}

func writeNew(path, text string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if err != nil {
		return err
	}
	_, err = f.WriteString(text)
	return errors.Join(err, f.Close())
}
