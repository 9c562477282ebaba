package powertest

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
)

// Harness is the subject of [Run]: a Controller, and a BMC whose machine may be turned off and on.
// The other fields declare known differences of the BMC. A power strip has NoCycle, ResetIgnored,
// NoSoftOff and LosesBoot.
type Harness struct {
	Controller power.Controller
	BMC        power.BMC
	// UUID is the machine's SMBIOS UUID, which the BMC must report. Empty accepts any, or none.
	UUID           string
	UnreachableBMC power.BMC     // an address without a BMC; if Host is empty, that test is skipped
	Timeout        time.Duration // time limit for the effect of a command; default: 10 s
	PollInterval   time.Duration // polling interval; default: 10 ms

	NoCycle      bool // ActionCycle is refused (the BMC does not implement it)
	CycleTurnsOn bool // ActionCycle turns on a machine that is off, instead of refusing
	ResetIgnored bool // ActionReset is refused (Invalid), or accepted and ignored while the machine is off
	NoSoftOff    bool // ActionSoftOff is refused, or has no effect
	LosesBoot    bool // the boot override is refused (Invalid), not kept, or never marked valid
	LosesEFI     bool // the boot override does not keep UEFI
	LosesPersist bool // the boot override does not keep persistence
	OnlyPersist  bool // the boot override is always persistent
}

// Run tests h.Controller. After Run, the machine is on and has no boot override.
func Run(tb lifecycle.TB, h Harness) {
	tb.Helper()
	h.Timeout = cmp.Or(h.Timeout, 10*time.Second)
	h.PollInterval = cmp.Or(h.PollInterval, 10*time.Millisecond)

	s := suite{TB: tb, Harness: h}
	s.testInvalidArguments()
	s.testOnAndOff()
	s.testCycle()
	s.testReset()
	s.testSoftOff()
	s.testBootOverrides()
	s.testSystemUUID()
	s.testWritePermitted()
	s.testCanceledContext()
	s.testConcurrentReads()
	s.testPowerFunctions()
	if h.UnreachableBMC.Host != "" {
		s.testUnreachableBMC()
	}

	err := s.Controller.SetBoot(tb.Context(), h.BMC, power.Boot{Device: power.DeviceNone})
	if err != nil && !s.lacksBootOverride(err) {
		tb.Errorf("clear the boot override at the end: %v", err)
	}
	s.driveToState(power.On)
}

type suite struct {
	lifecycle.TB
	Harness
}

// testWritePermitted expects no refusal, because the other cases write to the BMC.
func (s suite) testWritePermitted() {
	s.Helper()
	if err := s.Controller.CheckWritePermitted(s.Context(), s.BMC); err != nil {
		s.Errorf("CheckWritePermitted of a BMC that accepts writes: %v", err)
	}
}

// lacksReset reports whether err is the declared refusal of a reset.
func (s suite) lacksReset(err error) bool {
	return s.ResetIgnored && lifecycle.KindOf(err) == lifecycle.Invalid
}

// lacksBootOverride reports whether err is the declared refusal of a boot override.
func (s suite) lacksBootOverride(err error) bool {
	return s.LosesBoot && lifecycle.KindOf(err) == lifecycle.Invalid
}

// mustReadState reads the state, and fails the test if there is no response. While the machine is
// turning on or off, it retries.
func (s suite) mustReadState() power.State {
	s.Helper()
	got, err := s.Controller.State(s.Context(), s.BMC)
	for end := time.Now().Add(s.Timeout); lifecycle.KindOf(err) == lifecycle.Unavailable && time.Now().Before(end); {
		time.Sleep(s.PollInterval)
		got, err = s.Controller.State(s.Context(), s.BMC)
	}

	if err != nil {
		s.Fatalf("State: %v", err)
	}
	if got != power.On && got != power.Off {
		s.Fatalf("State = %q, want on or off", got)
	}
	return got
}

// mustSendAction sends a command that must be accepted.
func (s suite) mustSendAction(a power.Action) {
	s.Helper()
	if err := s.Controller.Do(s.Context(), s.BMC, a); err != nil {
		s.Fatalf("Do(%s): %v", a, err)
	}
}

// waitForState waits until the BMC reports want.
func (s suite) waitForState(want power.State, after string) {
	s.Helper()
	for end := time.Now().Add(s.Timeout); ; time.Sleep(s.PollInterval) {
		isLast := time.Now().After(end) // only a read that begins after the limit can fail the test
		if s.mustReadState() == want {
			return
		}
		if isLast {
			s.Fatalf("the machine is not %s within %v after %s", want, s.Timeout, after)
		}
	}
}

// driveToState brings the machine to a state.
func (s suite) driveToState(want power.State) {
	s.Helper()
	if s.mustReadState() == want {
		return
	}

	a := power.ActionOn
	if want == power.Off {
		a = power.ActionOff
	}
	s.mustSendAction(a)
	s.waitForState(want, string(a))
}

// assertErrorKind fails the test unless err has one of the wanted kinds.
func (s suite) assertErrorKind(what string, err error, want ...lifecycle.Kind) {
	s.Helper()
	if !errors.As(err, new(*lifecycle.Error)) && !errors.Is(err, context.Canceled) {
		s.Errorf("%s: %v (%T) is not a *lifecycle.Error", what, err, err)
	}

	for _, k := range want {
		if lifecycle.KindOf(err) == k {
			return
		}
	}
	s.Errorf("%s: kind %q (%v), want one of %q", what, lifecycle.KindOf(err), err, want)
}

func (s suite) testInvalidArguments() {
	s.Helper()
	before := s.mustReadState()

	s.assertErrorKind("an unknown action", s.Controller.Do(s.Context(), s.BMC, "explode"), lifecycle.Invalid)
	s.assertErrorKind("an unknown device", s.Controller.SetBoot(s.Context(), s.BMC, power.Boot{Device: "toaster"}),
		lifecycle.Invalid)

	if got := s.mustReadState(); got != before {
		s.Errorf("an unknown action turned the machine %s", got)
	}
}

// testOnAndOff also repeats each command, as package power does after a lost response. A controller
// that presses the power button would undo the first command.
func (s suite) testOnAndOff() {
	s.Helper()
	s.driveToState(power.Off)
	began := time.Now()
	s.driveToState(power.On)
	s.driveToState(power.Off)
	// An unwanted change takes about as long to show as a wanted one.
	watch := min(2*time.Since(began)+10*s.PollInterval, s.Timeout)

	s.mustSendAction(power.ActionOff)
	s.mustStayInState(power.Off, watch, power.ActionOff)
	if !s.NoSoftOff {
		_ = s.Controller.Do(s.Context(), s.BMC, power.ActionSoftOff) // a BMC may refuse it
		s.mustStayInState(power.Off, watch, power.ActionSoftOff)
	}

	s.driveToState(power.On)
	s.mustSendAction(power.ActionOn)
	s.mustStayInState(power.On, watch, power.ActionOn)
}

// mustStayInState fails the test if the BMC reports another state than want within d.
func (s suite) mustStayInState(want power.State, d time.Duration, after power.Action) {
	s.Helper()
	for end := time.Now().Add(d); ; time.Sleep(s.PollInterval) {
		isLast := time.Now().After(end)
		if got := s.mustReadState(); got != want {
			s.Fatalf("Do(%s) turned a machine %s that was already %s; it must not toggle the power", after, got, want)
		}
		if isLast {
			return
		}
	}
}

func (s suite) testCycle() {
	s.Helper()
	s.driveToState(power.Off)
	err := s.Controller.Do(s.Context(), s.BMC, power.ActionCycle)
	switch {
	case s.NoCycle:
		s.assertErrorKind("cycle", err, lifecycle.Invalid, lifecycle.Precondition)
		return
	case s.CycleTurnsOn:
		s.waitForState(power.On, "a cycle of a machine that was off")
	default:
		s.assertErrorKind("cycle of a machine that is off", err, lifecycle.Precondition, lifecycle.Unknown)
		s.waitForState(power.Off, "a refused cycle")
	}

	s.driveToState(power.On)
	s.mustSendAction(power.ActionCycle)
	s.waitForState(power.On, "cycle")
}

func (s suite) testReset() {
	s.Helper()
	s.driveToState(power.On)
	if err := s.Controller.Do(s.Context(), s.BMC, power.ActionReset); err != nil && !s.lacksReset(err) {
		s.Fatalf("Do(%s): %v", power.ActionReset, err)
	}
	s.waitForState(power.On, "reset")

	s.driveToState(power.Off)
	err := s.Controller.Do(s.Context(), s.BMC, power.ActionReset)
	if !s.ResetIgnored {
		s.assertErrorKind("reset of a machine that is off", err, lifecycle.Precondition, lifecycle.Unknown)
	}
	s.waitForState(power.Off, "a reset of a machine that was off")
}

func (s suite) testSoftOff() {
	s.Helper()
	s.driveToState(power.On)
	err := s.Controller.Do(s.Context(), s.BMC, power.ActionSoftOff)
	if s.NoSoftOff {
		return
	}
	if err != nil {
		s.Errorf("Do(%s): %v", power.ActionSoftOff, err)
		return
	}
	s.waitForState(power.Off, "soft-off")
}

func (s suite) testBootOverrides() {
	s.Helper()
	for _, device := range []power.Device{power.PXE, power.Disk, power.DeviceNone} {
		for _, efi := range []bool{true, false} {
			for _, persistent := range []bool{true, false} {
				if s.LosesBoot && device != power.DeviceNone {
					continue
				}
				s.assertBootRoundTrip(power.Boot{Device: device, EFI: efi, Persistent: persistent})
			}
		}
	}
}

func (s suite) assertBootRoundTrip(want power.Boot) {
	s.Helper()
	if err := s.Controller.SetBoot(s.Context(), s.BMC, want); err != nil {
		if !s.lacksBootOverride(err) {
			s.Errorf("SetBoot(%v): %v", want, err)
		}
		return
	}

	want.EFI = want.EFI && !s.LosesEFI
	keepsPersistence := want.Persistent && !s.LosesPersist
	want.Persistent = s.OnlyPersist || keepsPersistence

	for end := time.Now().Add(s.Timeout); ; time.Sleep(s.PollInterval) {
		isLast := time.Now().After(end)
		got, err := s.Controller.BootOverride(s.Context(), s.BMC)
		if err != nil {
			s.Errorf("Boot after SetBoot(%v): %v", want, err)
			return
		}
		if got.Matches(want) {
			return
		}
		if isLast {
			s.Errorf("Boot = %v, want %v", got, want)
			return
		}
	}
}

func (s suite) testCanceledContext() {
	s.Helper()
	s.driveToState(power.On)
	ctx, cancel := context.WithCancel(s.Context())
	cancel()

	_, err := s.Controller.State(ctx, s.BMC)
	s.assertErrorKind("State under a canceled context", err, lifecycle.Canceled)
	s.assertErrorKind("Do under a canceled context", s.Controller.Do(ctx, s.BMC, power.ActionOff), lifecycle.Canceled)

	if got := s.mustReadState(); got != power.On {
		s.Errorf("a command under a canceled context turned the machine %s", got)
	}
}

// testConcurrentReads reads the state from several goroutines at once, although a BMC has few
// sessions.
func (s suite) testConcurrentReads() {
	s.Helper()
	const goroutines, each = 8, 20
	errs := make([]error, goroutines)
	var wg sync.WaitGroup
	for i := range goroutines {
		wg.Go(func() {
			for range each {
				if _, err := s.Controller.State(s.Context(), s.BMC); err != nil {
					errs[i] = err
				}
			}
		})
	}
	wg.Wait()

	if err := errors.Join(errs...); err != nil {
		s.Errorf("%d goroutines asking %d times each: %v", goroutines, each, err)
	}
}

// testPowerFunctions runs the functions of package power with the Controller.
func (s suite) testPowerFunctions() {
	s.Helper()
	wait := []power.Option{
		power.WithTimeout(10 * s.Timeout), // a function may send several commands, and wait a retry interval after each
		power.WithPollInterval(s.PollInterval, 10*s.PollInterval), power.WithRetryInterval(s.Timeout / 4),
		power.WithSettleTime(s.PollInterval),
	}
	boot := power.Boot{Device: power.PXE, EFI: !s.LosesEFI}
	steps := []struct {
		name string
		do   func() error
		want power.State
	}{
		{"TurnOff", func() error { return power.TurnOff(s.Context(), s.Controller, s.BMC, wait...) }, power.Off},
		{"SetBoot", func() error { return s.checkSetBoot(boot, wait) }, power.Off},
		{"TurnOn", func() error { return power.TurnOn(s.Context(), s.Controller, s.BMC, wait...) }, power.On},
		{"Cycle", func() error { return power.Cycle(s.Context(), s.Controller, s.BMC, wait...) }, power.On},
	}

	for _, step := range steps {
		if err := step.do(); err != nil {
			s.Errorf("power.%s: %v", step.name, err)
		} else if got := s.mustReadState(); got != step.want {
			s.Errorf("after power.%s the machine is %s, want %s", step.name, got, step.want)
		}
	}
}

// checkSetBoot runs power.SetBoot, which must notice a BMC that does not keep the override as
// requested.
func (s suite) checkSetBoot(b power.Boot, wait []power.Option) error {
	s.Helper()
	err := power.SetBoot(s.Context(), s.Controller, s.BMC, b, wait...)
	if s.lacksBootOverride(err) {
		return nil
	}
	if s.LosesBoot || s.OnlyPersist {
		s.assertErrorKind("power.SetBoot on a BMC that keeps something else", err, lifecycle.Unavailable)
		return nil
	}
	return err
}

// testUnreachableBMC queries an address that is unreachable. The calls must end by themselves, or
// with the context at the latest.
func (s suite) testUnreachableBMC() {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), s.Timeout)
	defer cancel()

	_, err := s.Controller.State(ctx, s.UnreachableBMC)
	s.assertErrorKind("State of an unreachable BMC", err, lifecycle.Unavailable, lifecycle.Timeout)
	err = s.Controller.Do(ctx, s.UnreachableBMC, power.ActionOff)
	s.assertErrorKind("Do on an unreachable BMC", err, lifecycle.Unavailable, lifecycle.Timeout)
}
