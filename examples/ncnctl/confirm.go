package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// confirmation has the flag --confirm, for commands that ask before they act.
type confirmation struct {
	Confirm []string `help:"Confirm this node, instead of typing its name. Repeat the flag for each node." placeholder:"NAME"`
}

// check returns an error if --confirm names a node that the command is not for. Such a name is a typing error, and the names of
// the nodes may have the same error.
func (c confirmation) check(hosts []string) error {
	for _, name := range c.Confirm {
		if !slices.Contains(hosts, name) {
			return refuse("", "--confirm names %s, which is none of the nodes to act on (%s)", name, strings.Join(hosts, ", "))
		}
	}
	return nil
}

func refuse(host, format string, args ...any) error {
	return &lifecycle.Error{Op: "ncnctl", Host: host, Kind: lifecycle.Precondition, Err: &lifecycle.StateError{
		State: lifecycle.Refused, Err: fmt.Errorf(format, args...),
	}}
}

// ask shows the cluster, the node, and what the plan destroys. ask returns an error unless the user names the node. hosts are
// all nodes of the command.
func (a *app) ask(ctx context.Context, cluster, verb string, hosts []string, c confirmation, p *lifecycle.Plan) error {
	v, err := viewOf(p)
	if err != nil {
		return err
	}
	a.say("Cluster: %s", clean(cluster))
	what := fmt.Sprintf("%s %s (%s)", verb, v.Node, strings.TrimSuffix(string(v.Role)+", "+v.XName, ", "))
	if v.has("boot-device") {
		what += ", image: " + v.boots()
	}
	a.say("%s", clean(what))
	v.losses(a.stderr)
	return a.askName(ctx, verb+" "+v.Node, v.Node, hosts, c)
}

// askName returns an error unless the user names the node, with --confirm or at the terminal.
func (a *app) askName(ctx context.Context, what, node string, hosts []string, c confirmation) error {
	switch {
	case slices.Contains(c.Confirm, node):
		return nil
	case !isTerminal(a.stdin):
		again := slices.Clone(a.args)
		for _, h := range hosts {
			if !slices.Contains(c.Confirm, h) {
				again = append(again, "--confirm", h)
			}
		}
		err := refuse(node, "%s was not confirmed, and there is no terminal to ask on", node)
		return failed(what, err, words(append([]string{"ncnctl"}, again...)))
	}
	fmt.Fprintf(a.stderr, "Type the node's name to continue: ")
	typed, err := a.readLine(ctx)
	switch {
	case err != nil:
		return refuse(node, "the node's name was not typed: %w", err)
	case typed != node:
		return refuse(node, "%q was typed, and the node is %s", typed, node)
	}
	return nil
}

// readLine reads a line of standard input, unless ctx ends first.
func (a *app) readLine(ctx context.Context) (string, error) {
	type answer struct {
		line string
		err  error
	}
	answers := make(chan answer, 1)
	go func() { // it ends with the process at the latest: a read of a terminal cannot be called off
		line, err := a.lines.ReadString('\n')
		answers <- answer{line, err}
	}()
	select {
	case got := <-answers:
		if got.err != nil {
			return "", got.err
		}
		return strings.TrimSpace(got.line), nil
	case <-ctx.Done():
		fmt.Fprintln(a.stderr)
		return "", errors.New("interrupted")
	}
}
