package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/advice"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
	"github.com/ncnkit/lifecycle/sitefile"
)

const trustFlag = "--trust-host-keys"

// unknownHost is a node that has no entry in known_hosts.
type unknownHost struct {
	node string
	*sshrun.UnknownHostError
}

// splitUnknownHosts separates the checks that failed on an unknown host key from the others.
func splitUnknownHosts(checks []doctorCheck) (hosts []unknownHost, others []doctorCheck) {
	for _, c := range checks {
		if unknown, ok := errors.AsType[*sshrun.UnknownHostError](c.err); ok && c.Name == "ssh" {
			hosts = append(hosts, unknownHost{c.Node, unknown})
		} else {
			others = append(others, c)
		}
	}
	return hosts, others
}

func withoutUnknownHosts(nodes []lifecycle.Node, unknown []unknownHost) []lifecycle.Node {
	return slices.DeleteFunc(slices.Clone(nodes), func(n lifecycle.Node) bool {
		return slices.ContainsFunc(unknown, func(h unknownHost) bool { return h.node == n.Name })
	})
}

// digestHostKeys ties the operator's approval to the keys that were shown. ssh-keyscan would save
// whichever keys it got later, and cannot use a jump host.
func digestHostKeys(hosts []unknownHost) string {
	digest := sha256.New()
	for _, h := range hosts {
		fmt.Fprintln(digest, h.node, h.Key)
	}
	return fmt.Sprintf("%.16x", digest.Sum(nil))
}

func (a *app) printUnknownHosts(hosts []unknownHost, file string) {
	if len(hosts) == 0 {
		return
	}
	rows := [][]string{{"NODE", "FINGERPRINT"}}
	for _, h := range hosts {
		rows = append(rows, []string{h.node, h.Fingerprint})
	}
	a.stdout.printBlankLine()
	a.stdout.printParagraph("These host keys are not in %s:", file)
	a.printListing(rows)
	a.stdout.printParagraph("To see a node's real fingerprints, run this on its console:")
	a.stdout.printCommand("cat /etc/ssh/ssh_host_*.pub | ssh-keygen -lf -")
}

func (a *app) suggestTrustingHosts(hosts []unknownHost) advice.Text {
	command := a.formatCommandWithout([]string{trustFlag}, trustFlag, digestHostKeys(hosts))
	return advice.NextRetry(command, "if the fingerprints match")
}

// trustHostKeys saves the unknown host keys, if they are those that the operator has approved.
func (c *doctorCmd) trustHostKeys(ctx context.Context, a *app, s *sitefile.Site, nodes []lifecycle.Node) error {
	checks := c.listNodeChecks(s, nodes)
	runChecksConcurrently(ctx, checks, verdictForErrorKind)
	hosts, _ := splitUnknownHosts(checks)
	if len(hosts) == 0 {
		a.stderr.printf("No node has sent an unknown host key.")
		return nil
	}
	if digestHostKeys(hosts) != c.TrustHostKeys {
		return errorWithAdvice(errors.New("the unknown host keys differ from those that you compared; none was saved"),
			a.formatCommandWithout([]string{trustFlag}))
	}

	if err := os.MkdirAll(filepath.Dir(s.File.SSH.KnownHosts), 0o700); err != nil {
		return err
	}
	var names []string
	for _, h := range hosts {
		node, err := lifecycle.StaticInventory(nodes).Node(ctx, h.node)
		if err != nil {
			return err
		}
		if err := s.NCN.Exec.SetHostKeys(ctx, node, []string{h.Key}); err != nil {
			return err
		}
		names = append(names, h.node)
	}
	a.stderr.printf("Saved the host keys of %s.", printable.JoinNames(names))
	return nil
}
