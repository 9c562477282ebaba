package csm

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/output"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/ncn"
)

// SwitchAdmin names the credential in Site.Credentials that holds the switch administrator's
// password. Without it, the tests that need the password fail.
const SwitchAdmin = "switch-admin"

const (
	upgradeSuites   = "ncn-upgrade-tests-"
	exitNoSuchSuite = 66 // exit status of validate.sh
)

// goss implements [ncn.Tester] for CSM. It runs the csm-testing suites over SSH, as HPE's rebuilds
// do, because up to CSM 1.6.0 the nodes' goss servers often do not respond after a boot.
type goss struct{ *plugin }

// Suites returns the same suites for every operation. HPE's reboot procedure has no upgrade suite,
// but has the operator verify the same things, such as etcd and BGP (docs-csm, Reboot_NCNs.md).
//
// The exception is the storage upgrade suite, which rewrites root's known_hosts and creates a
// bucket (csm-testing, ceph-service-status.sh and rgw_health_check.sh). It runs only in a real
// rebuild or validation.
func (goss) Suites(t ncn.Task) []string {
	suites := []string{"ncn-healthcheck-" + string(t.Node.Role)}
	opMayWrite := t.Op.Erases() || t.Op == ncn.OpPostRebuild || t.Op == ncn.OpValidate
	mayWrite := t.InRun && opMayWrite
	if t.Node.Role == lifecycle.Storage && !mayWrite {
		return suites
	}
	return append(suites, upgradeSuites+string(t.Node.Role))
}

func (g goss) Run(ctx context.Context, t ncn.Task, suite string) ([]ncn.Test, error) {
	m := machineOf(t)
	password, err := readSwitchPassword(ctx, m)
	if err != nil {
		return nil, err
	}

	cmd := scripts.Command("csm.validate", suite)
	cmd.ReadOnly = true
	cmd.Stdin = strings.NewReader(password.Reveal() + "\n")
	out, err := output.Collect(ctx, m.run, cmd)
	if exit, ok := errors.AsType[*lifecycle.ExitError](err); ok {
		clean := *exit
		clean.Stderr = password.Redact(clean.Stderr)
		if exit.Status == exitNoSuchSuite {
			return nil, lifecycle.NotFound.Errorf("the node has no suite %s; see /opt/cray/tests/install/ncn/suites",
				suite)
		}
		return nil, fmt.Errorf("the suite cannot be run: %w", &clean)
	}
	if err != nil {
		return nil, err
	}

	tests, err := parseGoss(out.Stdout, password)
	if err != nil {
		return nil, fmt.Errorf("%w; it wrote %q", err,
			printable.SanitizeLine(password.Redact(string(out.Stderr)), maxMessage))
	}
	for i, test := range tests {
		tests[i].Scope = subjectOf(suite, test).scope
	}
	excuseTests(ctx, t, suite, tests)
	return tests, g.skipTestsOfNextRelease(ctx, t, tests)
}

// readSwitchPassword returns the password for a worker's switch tests (CASMINST-6734).
func readSwitchPassword(ctx context.Context, m machine) (lifecycle.Secret, error) {
	if m.Role != lifecycle.Worker || m.site.Credentials == nil {
		return lifecycle.Secret{}, nil
	}
	c, err := m.site.Credentials.Credential(ctx, SwitchAdmin)
	if errors.Is(err, lifecycle.NotFound) {
		return lifecycle.Secret{}, nil
	}
	if err != nil {
		return c.Password, err
	}
	if strings.ContainsAny(c.Password.Reveal(), "\n\x00") {
		return c.Password, lifecycle.Invalid.Errorf("the password of %s contains a newline or NUL; correct it",
			SwitchAdmin)
	}
	return c.Password, nil
}
