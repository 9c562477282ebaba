package installertest

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

// Harness describes the installer that [Run] tests. Installer and Order are required. Tests that
// need another field are skipped if it is not set.
type Harness struct {
	Installer ncn.Installer
	// Order is an order that Check accepts. Run sets its ID. Leave Image out if a boot service sets
	// the image.
	Order ncn.InstallOrder
	// Other is a disarmed node, which Run only reads.
	Other lifecycle.Node
	// Unreachable is an installer whose service is unreachable.
	Unreachable ncn.Installer
	// Boot makes the armed node boot from the network. If Installer.RequiresAdmission is true, it
	// must also make the node ask for permission to begin. If Fail is set, Boot is called again
	// after the failure.
	Boot func(context.Context) error
	// Fail makes the installation of that boot fail. Set Fail if the installer reports failures.
	Fail func(context.Context) error

	Journal      journal.Journal // stores one run per order; default: in memory
	Timeout      time.Duration   // how long Boot and Fail may take to have an effect; default: 10 s
	PollInterval time.Duration   // default: 10 ms
}

// Run tests h.Installer. After Run, the node is disarmed.
func Run(tb lifecycle.TB, h Harness) {
	tb.Helper()
	if h.Installer == nil || h.Order.Node.Name == "" {
		tb.Errorf("the harness is incomplete: set Installer and Order.Node")
		return
	}

	h.Timeout = cmp.Or(h.Timeout, 10*time.Second)
	h.PollInterval = cmp.Or(h.PollInterval, 10*time.Millisecond)
	if h.Journal == nil {
		h.Journal = journal.NewMemory()
	}

	s := &suite{h}
	tests := []struct {
		name string
		run  func(context.Context) error
	}{
		{"reads", s.testReads}, {"arm", s.testArm}, {"disarm", s.testDisarm}, {"other-node", s.testOtherNode},
		{"early-admit", s.testEarlyAdmit}, {"outage", s.testOutage}, {"boot", s.testBoot},
		{"next-order", s.testNextOrder}, {"mirror", s.testMirror},
	}
	for _, test := range tests {
		if err := s.runWithNewOrder(tb.Context(), test.run); err != nil {
			tb.Errorf("%s: %v", test.name, err)
		}
	}
}

type suite struct{ Harness }

// runWithNewOrder runs test as a step of a new run, because an installer may store its orders in
// the run.
func (s *suite) runWithNewOrder(ctx context.Context, test func(context.Context) error) (err error) {
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lifecycle.DefaultStepTimeout)
		defer cancel()
		err = errors.Join(err, s.disarm(ctx))
	}()

	s.Order.ID = "installertest-" + rand.Text()
	return engine.Run(ctx, &lifecycle.Plan{
		ID: s.Order.ID, Kind: "installertest", Target: s.Order.Node.Name,
		Steps: []lifecycle.Step{
			{ID: "disarm", Effect: lifecycle.Idempotent, Do: s.disarm},
			{ID: "test", Effect: lifecycle.Idempotent, Do: test, Timeout: lifecycle.DefaultStepTimeout + 2*s.Timeout},
		},
	}, engine.WithJournal(s.Journal))
}

// statusAfter invokes call and returns the resulting status. It fails if the call changed Fetched,
// which only a boot may do.
func (s *suite) statusAfter(ctx context.Context, name string, call func() error) (ncn.InstallStatus, error) {
	before, beforeErr := s.Installer.Status(ctx, s.Order.Node)
	if err := call(); err != nil {
		return before, fmt.Errorf("%s has failed: %w", name, err)
	}
	after, err := s.Installer.Status(ctx, s.Order.Node)
	if err := cmp.Or(beforeErr, err); err != nil {
		return after, fmt.Errorf("the status cannot be read: %w", err)
	}

	switch {
	case after.Fetched != before.Fetched:
		return after, fmt.Errorf("%s changes Fetched from %d to %d", name, before.Fetched, after.Fetched)
	case after.Fetched < 0, after.Fetched == 0 && s.Installer.RequiresAdmission():
		return after, fmt.Errorf("the status has Fetched %d, want a positive number", after.Fetched)
	}
	return after, nil
}

func isArmed(status ncn.InstallStatus) bool { return status.Next.Armed || status.Next.ResetsSystem }

func (s *suite) arm(ctx context.Context) (ncn.InstallStatus, error) {
	status, err := s.statusAfter(ctx, "Arm", func() error { return s.Installer.Arm(ctx, s.Order) })
	if err != nil {
		return status, err
	}

	showsOrder := status.Order == s.Order.ID && status.Stage == ncn.InstallArmed
	var want string
	switch {
	case !isArmed(status) || status.Next.Armed == s.Order.KeepsData:
		want = "Armed, or only ResetsSystem for an order that keeps data"
	case s.Order.Image != nil && status.Next.Image != *s.Order.Image:
		want = "the image " + s.Order.Image.String()
	case s.Installer.RequiresAdmission() && !showsOrder:
		want = "the new order in the stage armed"
	case status.Order == s.Order.ID && status.Stage == ncn.InstallFailed:
		want = "no failure of the new order"
	default:
		return status, nil
	}
	return status, fmt.Errorf("the status after Arm is %+v, want %s", status, want)
}

func (s *suite) disarm(ctx context.Context) error {
	status, err := s.statusAfter(ctx, "Disarm", func() error { return s.Installer.Disarm(ctx, s.Order.Node) })
	if err != nil {
		return err
	}
	if isArmed(status) {
		return errors.New("the node is still armed after Disarm")
	}
	return nil
}

// testReads calls Check and Status concurrently, including with the diskless order that
// ncn.CheckBootable uses.
func (s *suite) testReads(ctx context.Context) error {
	planned := s.Order
	planned.Planning = true
	bare := s.Order
	bare.ID, bare.UUID = "", ""
	bare.Erase, bare.Keep = nil, nil
	bare.Mirror = 0

	orders := []ncn.InstallOrder{s.Order, planned, bare}
	errs := make([]error, len(orders))
	var calls sync.WaitGroup
	for i, order := range orders {
		calls.Go(func() {
			status, err := s.statusAfter(ctx, "Check", func() error { return s.Installer.Check(ctx, order) })
			if err != nil {
				errs[i] = err
			} else if isArmed(status) {
				errs[i] = errors.New("the node is armed after Check")
			}
		})
	}
	calls.Wait()
	return cmp.Or(errs...)
}

// testArm repeats Check and Arm, as a resumed run does.
func (s *suite) testArm(ctx context.Context) error {
	for range 2 {
		armed, err := s.arm(ctx)
		if err != nil {
			return err
		}
		checked, err := s.statusAfter(ctx, "Check after Arm", func() error { return s.Installer.Check(ctx, s.Order) })
		if err != nil {
			return err
		}
		if checked.Next != armed.Next {
			return fmt.Errorf("the next boot is %+v after Check, want %+v", checked.Next, armed.Next)
		}
	}
	return nil
}

// testDisarm arms a withdrawn order again, as a continued run does.
func (s *suite) testDisarm(ctx context.Context) error {
	for range 2 {
		if _, err := s.arm(ctx); err != nil {
			return err
		}
		if err := s.disarm(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (s *suite) testOtherNode(ctx context.Context) error {
	if s.Other.Name == "" {
		return nil
	}
	if _, err := s.arm(ctx); err != nil {
		return err
	}
	status, err := s.Installer.Status(ctx, s.Other)
	if err != nil {
		return err
	}
	if isArmed(status) || status.Order == s.Order.ID {
		return fmt.Errorf("%s has the status %+v, want no trace of the order", s.Other.Name, status)
	}
	return nil
}

func (s *suite) testEarlyAdmit(ctx context.Context) error {
	if _, err := s.arm(ctx); err != nil {
		return err
	}
	if s.Installer.Admit(ctx, s.Order) == nil {
		return errors.New("the order is admitted before the node has asked")
	}
	return nil
}

// testMirror detects an installer that asks for permission but ignores InstallOrder.Mirror, by
// ordering a mirror with too few disks. Only a real installation can show that an accepted mirror
// is built.
func (s *suite) testMirror(ctx context.Context) error {
	if !s.Installer.RequiresAdmission() {
		return nil
	}
	order := s.Order
	order.Mirror = max(2, len(order.Erase)+1)
	if err := s.Installer.Check(ctx, order); !errors.Is(err, ncn.ErrCannotMirror) {
		return errors.Join(errors.New("a mirror that is missing a disk is not refused with ncn.ErrCannotMirror"), err)
	}
	return nil
}

func (s *suite) testOutage(ctx context.Context) error {
	if s.Unreachable == nil {
		return nil
	}
	if _, err := s.Unreachable.Status(ctx, s.Order.Node); !lifecycle.KindOf(err).Temporary() {
		return fmt.Errorf("the error of Status has the kind %q, want a temporary one", lifecycle.KindOf(err))
	}
	if err := s.Unreachable.Check(ctx, s.Order); err != nil && !lifecycle.KindOf(err).Temporary() {
		return fmt.Errorf("the error of Check is not temporary: %w", err)
	}
	if s.Unreachable.Disarm(ctx, s.Order.Node) == nil {
		return errors.New("the service is unreachable, but Disarm succeeds")
	}
	return nil
}

func (s *suite) testBoot(ctx context.Context) error {
	if s.Boot == nil {
		return nil
	}
	if err := s.armAndBoot(ctx); err != nil {
		return err
	}
	if s.Fail == nil {
		return nil
	}
	return s.testFailure(ctx)
}

// testNextOrder runs after testBoot and checks that a new order does not inherit the previous
// order's failure.
func (s *suite) testNextOrder(ctx context.Context) error {
	if s.Boot == nil || s.Fail == nil {
		return s.testArm(ctx)
	}
	return s.armAndBoot(ctx)
}

func (s *suite) armAndBoot(ctx context.Context) error {
	armed, err := s.arm(ctx)
	if err != nil {
		return err
	}
	return s.causeAndAwait(ctx, s.Boot, "the status to show the boot", func(status ncn.InstallStatus) bool {
		// An installer that cannot detect boots always reports a Fetched of 0.
		ignoresBoots := armed.Fetched == 0 && status.Fetched == 0
		sawBoot := armed.Fetched > 0 && status.Fetched != armed.Fetched
		if !ignoresBoots && !sawBoot {
			return false
		}
		mayBeOwn := status.Order == "" || status.Order == s.Order.ID
		if status.Stage == ncn.InstallFailed && mayBeOwn {
			return false
		}
		return !s.Installer.RequiresAdmission() || status.Stage == ncn.InstallAsking
	})
}

func (s *suite) testFailure(ctx context.Context) error {
	if s.Installer.RequiresAdmission() {
		for range 2 {
			if err := s.Installer.Admit(ctx, s.Order); err != nil {
				return fmt.Errorf("the node has asked, but Admit has failed: %w", err)
			}
		}
	}

	hasFailed := func(status ncn.InstallStatus) bool {
		mayOmitID := status.Order == "" && !s.Installer.RequiresAdmission()
		isOwn := status.Order == s.Order.ID || mayOmitID
		return isOwn && status.Stage == ncn.InstallFailed && status.Reason != ""
	}
	if err := s.causeAndAwait(ctx, s.Fail, "the order's failure and its reason", hasFailed); err != nil {
		return err
	}

	status, err := s.statusAfter(ctx, "Disarm", func() error { return s.Installer.Disarm(ctx, s.Order.Node) })
	if err != nil {
		return err
	}
	if !hasFailed(status) {
		return fmt.Errorf("the status after Disarm is %+v, want the order's failure", status)
	}
	return nil
}

func (s *suite) causeAndAwait(
	ctx context.Context, cause func(context.Context) error, what string, holds func(ncn.InstallStatus) bool,
) error {
	if err := cause(ctx); err != nil {
		return err
	}
	return lifecycle.Wait(ctx, what, s.PollInterval, s.Timeout, func(ctx context.Context) (bool, string, error) {
		status, err := s.Installer.Status(ctx, s.Order.Node)
		return holds(status), fmt.Sprintf("%+v", status), err
	})
}
