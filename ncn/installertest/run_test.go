package installertest_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/installertest"
)

// buggy is an installer for the node n1, with at most one bug.
type buggy struct {
	bug    string
	outage error

	mu     sync.Mutex
	status ncn.InstallStatus
}

func (b *buggy) RequiresAdmission() bool { return strings.HasPrefix(b.bug, "asks") }

func (b *buggy) Check(ctx context.Context, o ncn.InstallOrder) error {
	if b.bug == "Check arms" {
		return b.Arm(ctx, o)
	}
	return b.outage
}

func (b *buggy) Arm(_ context.Context, o ncn.InstallOrder) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	old := b.status
	b.status = ncn.InstallStatus{Next: ncn.BootSettings{Armed: true, Image: *o.Image}, Order: o.ID}
	b.status.Fetched = old.Fetched

	switch b.bug {
	case "asks, and ignores a mirror":
		b.status.Stage = ncn.InstallArmed
	case "Arm toggles":
		b.status.Next.Armed = !old.Next.Armed
	case "Arm ignores the image":
		b.status.Next.Image.Version = "old"
	case "Arm counts as a boot":
		b.status.Fetched++
	case "Arm keeps a failure":
		b.status.Stage = old.Stage
	case "a failure without an order never ends":
		b.status.Order, b.status.Stage = "", old.Stage
	}
	return nil
}

func (b *buggy) Disarm(context.Context, lifecycle.Node) error {
	switch {
	case b.bug == "Disarm does nothing", b.bug == "Disarm hides errors" && b.outage != nil:
		return nil //nolint:nilerr // the planted bug
	case b.bug == "Disarm works once" && !b.status.Next.Armed:
		return lifecycle.NotFound
	case b.bug == "Disarm clears a failure":
		b.status.Stage = ""
	}
	b.status.Next.Armed = false
	return b.outage
}

func (b *buggy) Admit(context.Context, ncn.InstallOrder) error {
	if b.bug == "admits anything" || b.status.Stage == ncn.InstallAsking {
		return nil
	}
	return errors.ErrUnsupported
}

func (b *buggy) Status(_ context.Context, node lifecycle.Node) (status ncn.InstallStatus, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if node.Name == "n1" || b.bug == "one flag for all" {
		status = b.status
	}

	switch b.bug {
	case "Status hides errors":
		return status, nil
	case "misses boots":
		status.Fetched = 1
	case "Fetched begins at 0":
		status.Fetched--
	case "gives no reason":
		status.Reason = ""
	}
	return status, b.outage
}

// recorder keeps the suite's complaints.
type recorder struct {
	*testing.T
	complaints []string
}

func (r *recorder) Errorf(format string, args ...any) {
	r.complaints = append(r.complaints, fmt.Sprintf(format, args...))
}

// firstFailedTest returns the name of the test that finds the bug, or "".
func firstFailedTest(t *testing.T, bug string) string {
	b := &buggy{bug: bug, status: ncn.InstallStatus{Fetched: 1}}
	r := &recorder{T: t}

	installertest.Run(r, installertest.Harness{
		Installer: b, Unreachable: &buggy{bug: bug, outage: lifecycle.Unavailable}, Other: lifecycle.Node{Name: "n2"},
		Order: ncn.InstallOrder{Node: lifecycle.Node{Name: "n1"}, Image: &ncn.ImageRef{Path: "el", Version: "9"}},
		Boot: func(context.Context) error {
			b.status.Fetched++
			if b.RequiresAdmission() {
				b.status.Stage = ncn.InstallAsking
			}
			return nil
		},
		Fail: func(context.Context) error {
			b.status.Stage, b.status.Reason = ncn.InstallFailed, "no space left"
			return nil
		},
	})

	require.Equal(t, bug == "Disarm does nothing", b.status.Next.Armed, "the suite must disarm the node")
	name, _, _ := strings.Cut(strings.Join(r.complaints, ""), ":")
	return name
}

func TestSuiteCatchesBrokenInstallers(t *testing.T) {
	tests := map[string][]string{
		"":      {"none"},
		"reads": {"Check arms", "Disarm works once"},
		"arm": {
			"Arm toggles", "Arm ignores the image", "Arm counts as a boot", "Disarm does nothing",
			"asks without stages",
		},
		"other-node":  {"one flag for all"},
		"early-admit": {"admits anything"},
		"outage":      {"Status hides errors", "Disarm hides errors"},
		"boot":        {"misses boots", "Fetched begins at 0", "gives no reason", "Disarm clears a failure"},
		"mirror":      {"asks, and ignores a mirror"},
		"next-order":  {"Arm keeps a failure", "a failure without an order never ends"},
	}

	for test, bugs := range tests {
		for _, bug := range bugs {
			t.Run(bug, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { require.Equal(t, test, firstFailedTest(t, bug)) })
			})
		}
	}
}
