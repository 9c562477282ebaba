package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/advice"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/ncn"
)

// confirmFlag is embedded by the commands that prompt for confirmation.
type confirmFlag struct {
	Confirm []string `sep:"none" placeholder:"NODES" help:"Skip the prompt. Give all node names, or CLUSTER:COUNT."`
}

// confirmRequest asks about the nodes that the job may change. A script cannot know which nodes
// will be skipped, so --confirm may also name or count the whole selection.
func (a *app) confirmRequest(ctx context.Context, flag confirmFlag, r jobReview) error {
	if a.isConfirmation(flag.Confirm, r.hosts) {
		return nil
	}
	return a.askConfirmation(ctx, flag, a.describeRequest(r), r.affectedNodes())
}

// checkOptionalConfirmation compares --confirm with the nodes of a request that has no prompt, such
// as a backup or a dry run, so that the flag protects a script from the wrong site there too.
func (a *app) checkOptionalConfirmation(ctx context.Context, flag confirmFlag, r jobReview) error {
	spec, isForNodes := r.Spec.(ncn.Spec)
	switch {
	case len(flag.Confirm) == 0, isForNodes && a.isConfirmation(flag.Confirm, spec.Hosts):
		return nil
	case len(r.hosts) > 0:
		return a.confirmRequest(ctx, flag, r)
	case !isForNodes:
		return nil
	}

	var hosts []string
	for _, host := range spec.Hosts {
		hosts = append(hosts, inventoryName(ctx, a.site.NCN, host))
	}
	return a.askConfirmation(ctx, flag, "", hosts)
}

// askConfirmation returns an error unless the user confirms with all node names or with
// CLUSTER:COUNT. request completes "About to", and names the operation, the nodes and the cluster.
func (a *app) askConfirmation(ctx context.Context, flag confirmFlag, request string, hosts []string) error {
	answers := flag.Confirm
	if len(answers) == 0 {
		typed, err := a.promptForConfirmation(ctx, request, hosts)
		if err != nil {
			return err
		}
		answers = []string{typed}
	}

	if a.isConfirmation(answers, hosts) {
		return nil
	}
	err := lifecycle.Invalid.Errorf("%q does not confirm the command, which is for %s (%s)",
		strings.Join(answers, ","), printable.JoinNames(hosts), a.formatClusterAndCount(hosts))
	return &commandError{err: err, help: advice.NextRetry(a.formatCommandWithout(nil), "after checking the nodes")}
}

// promptForConfirmation returns the line that the user types. It fails if there is no terminal.
func (a *app) promptForConfirmation(ctx context.Context, request string, hosts []string) (string, error) {
	prompt, wanted := "the cluster's name and the node count (CLUSTER:COUNT)", a.formatClusterAndCount(hosts)
	if len(hosts) == 1 {
		prompt, wanted = "the node's name", hosts[0]
	}

	a.stderr.printParagraph("About to %s.", request) // last, because a long preview scrolls away
	if !a.canAsk {
		err := lifecycle.Precondition.Errorf("the command was not confirmed, and there is no terminal for a prompt")
		return "", errorWithAdvice(err, a.formatOriginalCommand("--confirm", wanted))
	}

	fmt.Fprintf(a.stderr, "Type %s to continue: ", prompt)
	typed, err := a.readLine(ctx)
	if err != nil {
		err = lifecycle.Precondition.Errorf("the command was not confirmed: %w", err)
		return "", errorWithAdvice(err, a.formatOriginalCommand())
	}
	return typed, nil
}

func (a *app) isConfirmation(answers, hosts []string) bool {
	named, _ := lifecycle.ExpandHosts(answers...) // a malformed list names no host
	isCount := slices.Equal(answers, []string{a.formatClusterAndCount(hosts)})
	return isCount || sameNames(toLowercase(named), toLowercase(hosts))
}

func (a *app) formatClusterAndCount(hosts []string) string {
	return fmt.Sprintf("%s:%d", a.site.File.Cluster, len(hosts))
}

func sameNames(a, b []string) bool {
	return slices.Equal(slices.Sorted(slices.Values(a)), slices.Sorted(slices.Values(b)))
}

// readLine reads a line of standard input, unless ctx ends first.
func (a *app) readLine(ctx context.Context) (string, error) {
	type answer struct {
		line string
		err  error
	}
	answers := make(chan answer, 1)
	go func() { // a terminal read cannot be canceled, so this may run until the process exits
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
