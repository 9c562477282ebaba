package main

import (
	"context"
	"io"
	"os"
	"os/signal"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/sitefile"
)

// operator runs ncnctl commands against an in-memory cluster, on a fake clock.
type operator struct {
	*fakes.Cluster
	t    *testing.T
	site *ncn.Site
}

// inBubble is like [synctest.Test], for a test that runs commands.
func inBubble(t *testing.T, test func(*testing.T)) {
	signals := make(chan os.Signal, 1) // the runtime's handling of signals must begin outside the bubble
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	defer signal.Stop(signals)
	synctest.Test(t, test)
}

// onCSMCluster runs a test on a CSM cluster with three masters, three workers and four storage
// nodes.
func onCSMCluster(t *testing.T, release fakes.Release, test func(operator)) {
	onCluster(t, fakes.Layout{Release: release, Masters: 3, Workers: 3, Storage: 4}, test)
}

func onCluster(t *testing.T, layout fakes.Layout, test func(operator)) {
	inBubble(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, layout)
		test(operator{cluster, t, cluster.Site()})
	})
}

// run runs a command line, and returns its exit code, stdout and stderr.
func (o operator) run(args ...string) (code int, stdout, stderr string) {
	return o.runOnTerminal(nil, args...)
}

// runOnTerminal is like run, but reads the answers to prompts from keyboard. If keyboard is nil,
// there is no terminal.
func (o operator) runOnTerminal(keyboard io.Reader, args ...string) (code int, out, errOut string) {
	var stdout, stderr syncBuffer
	withSite := func(a *app) {
		a.canAsk = keyboard != nil
		own := *o.site // ncnctl sets the actor
		a.site = &sitefile.Site{File: sitefile.File{Cluster: "lab"}, NCN: &own, Journal: own.Journal}
		if own.Platform.Boot != nil {
			a.site.CSM = o.CSM()
			a.site.Compute = crus.Session{Groups: o.Groups(), Boot: o.BOS(), WLM: o.Slurm()}
		}
	}

	code = run(o.t.Context(), args, keyboard, &stdout, &stderr, noEnv, withSite)
	o.t.Logf("$ ncnctl %s\n%s", strings.Join(args, " "), &stderr)
	return code, stdout.String(), stderr.String()
}

// runConfirmed runs a command quietly, and repeats it with --confirm if ncnctl asks for that. It
// returns the exit code and the commands that ncnctl suggests.
func (o operator) runConfirmed(command string) (code int, next []string) {
	args := append(strings.Fields(regexp.MustCompile(`'.*'`).ReplaceAllString(command, "text")), "--quiet")
	code, _, stderr := o.run(args...)

	next = parseAdvice(stderr).commands()
	if len(next) == 1 && strings.Contains(next[0], "--confirm") && !strings.Contains(command, "--confirm") {
		return o.runConfirmed(next[0])
	}
	return code, next
}

// expect runs a command, requires its exit code, and returns its stdout and stderr.
func (o operator) expect(want int, command string) (stdout, stderr string) {
	o.t.Helper()
	code, stdout, stderr := o.run(strings.Fields(command)...)
	require.Equal(o.t, want, code, command)
	return stdout, stderr
}

// detach creates a job, and returns its ID.
func (o operator) detach(command string) string {
	o.t.Helper()
	stdout, _ := o.expect(exitOK, command+" --detach")
	return strings.TrimSpace(stdout)
}

// expectConfirmed is like runConfirmed, but also checks the exit code.
func (o operator) expectConfirmed(want int, command string) []string {
	o.t.Helper()
	code, next := o.runConfirmed(command)
	require.Equal(o.t, want, code, command)
	return next
}

// findCommand returns the first of the commands that contains part. There must be one.
func (o operator) findCommand(commands []string, part string) string {
	o.t.Helper()
	for _, command := range commands {
		if strings.Contains(command, part) {
			return command
		}
	}
	require.Failf(o.t, "no such advice", "%q is not in %q", part, commands)
	return ""
}

// onPlainCluster runs a test on a Kubernetes cluster without Cray services. The site has one
// action, p, which does nothing. The clock starts at 00:00 UTC on a Saturday.
func onPlainCluster(t *testing.T, layout fakes.Layout, test func(operator)) {
	inBubble(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, layout)
		test(operator{cluster, t, &ncn.Site{
			Inventory: kube.Inventory{API: cluster.Kube()},
			Exec:      rig.PlainSite(cluster).Exec,
			Kube:      cluster.Kube(),
			Journal:   cluster.Journal(),
			Actions: []ncn.Action{{
				Name: "p", Phase: ncn.Drained, Applies: ncn.OnRequest,
				Do: ncn.Func(func(context.Context, ncn.Task) error { return nil }),
			}},
		}})
	})
}

// expectNoChange is like expect, and also checks that the command neither changed the cluster nor
// created a job.
func (o operator) expectNoChange(want int, command string) (stdout, stderr string) {
	o.t.Helper()
	changes, jobs := len(o.Calls()), len(o.listJobs())
	stdout, stderr = o.expect(want, command)
	require.Len(o.t, o.Calls(), changes, command)
	require.Len(o.t, o.listJobs(), jobs, command)
	return stdout, stderr
}

// typist is a keyboard that calls the function to answer each prompt.
type typist func() string

func (answer typist) Read(p []byte) (int, error) { return copy(p, answer()+"\n"), nil }

// answer runs a command on a terminal, types text at its prompt, and checks the exit code.
func (o operator) answer(text string, want int, command string) (stderr string) {
	o.t.Helper()
	code, _, stderr := o.runOnTerminal(typist(func() string { return text }), strings.Fields(command)...)
	require.Equal(o.t, want, code, command)
	return stderr
}

// Arguments for onKubeadmCluster.
const (
	withBMCs    = true
	withoutBMCs = false
)

// onKubeadmCluster runs a test on three masters and three workers that are installed by network
// boot. The nodes have been up for an hour.
func onKubeadmCluster(t *testing.T, hasBMCs bool, test func(operator)) {
	inBubble(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, NoBMC: !hasBMCs, Masters: 3, Workers: 3})
		time.Sleep(time.Hour)
		test(operator{cluster, t, cluster.Site()})
	})
}
