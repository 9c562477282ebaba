package power_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/powertest"
)

// locksFunc is a power.Locks.
type locksFunc func(context.Context, power.BMC) (power.Lock, error)

func (f locksFunc) LookupLock(ctx context.Context, bmc power.BMC) (power.Lock, error) {
	return f(ctx, bmc)
}

func fixedLocks(l power.Lock) locksFunc {
	return func(context.Context, power.BMC) (power.Lock, error) { return l, nil }
}

func failingLocks(kind lifecycle.Kind) locksFunc {
	return func(context.Context, power.BMC) (power.Lock, error) {
		return power.Lock{}, kind.Errorf("injected failure")
	}
}

// tryAllWrites calls all methods that a Guard checks.
func tryAllWrites(t *testing.T, ctl power.Controller) map[string]error {
	t.Helper()
	return map[string]error{
		"Do":      ctl.Do(t.Context(), node, power.ActionOff),
		"SetBoot": ctl.SetBoot(t.Context(), node, power.Boot{Device: power.PXE, EFI: true}),
	}
}

func TestCheckOfALockedBMCDoesNotClaimToHaveTriedACommand(t *testing.T) {
	ctl := power.Guard(newMachineOn(), fixedLocks(power.Lock{Locked: true}))

	err := ctl.CheckWritePermitted(t.Context(), node)

	require.ErrorIs(t, err, lifecycle.Conflict)
	require.ErrorContains(t, err, "no command can be sent")
}

func TestGuard(t *testing.T) {
	noon := time.Date(2026, 11, 20, 12, 0, 0, 0, time.UTC)
	locked := power.Lock{Locked: true, By: "alice", Reason: "firmware", Remedy: "cray unlock it"}
	theirs := power.Lock{Locked: true, Reserved: true, Since: noon, Until: noon.Add(time.Hour)}
	closed := power.Lock{Disabled: true}
	allowLocked := power.AllowLocked("policy")
	allowServiceDown := power.AllowLockServiceDown("HSM is down")
	allowUnlisted := power.AllowUnlisted("site network", "x3000c0s7b0")
	allowAll := []power.GuardOption{allowLocked, allowServiceDown, allowUnlisted}

	tests := []struct {
		name    string
		locks   power.Locks
		opts    []power.GuardOption
		kind    lifecycle.Kind // "" passes
		message []string
		refusal string // of the override that is recorded
		reason  string
	}{
		{name: "free", locks: fixedLocks(power.Lock{})},
		{
			name:  "free, with every option",
			locks: fixedLocks(power.Lock{}),
			opts:  allowAll,
		},
		{
			name:  "locked",
			locks: fixedLocks(locked),
			kind:  lifecycle.Conflict,
			message: []string{
				`x3000c0s7b0: the BMC is locked by alice (firmware), so "`,
				`" was not sent: have it unlocked (cray unlock it)`, "reservation of your own", "power.AllowLocked"},
		},
		{
			name:    "locked, without a remedy",
			locks:   fixedLocks(power.Lock{Locked: true}),
			kind:    lifecycle.Conflict,
			message: []string{"have it unlocked, or"},
		},
		{
			name:    "locked, allowed",
			locks:   fixedLocks(locked),
			opts:    []power.GuardOption{allowLocked},
			refusal: "locked by alice (firmware)",
			reason:  "policy",
		},
		{
			name:  "locked, other things allowed",
			locks: fixedLocks(locked),
			opts:  []power.GuardOption{allowServiceDown, allowUnlisted},
			kind:  lifecycle.Conflict,
		},
		{
			name:  "reserved by another user",
			locks: fixedLocks(theirs),
			kind:  lifecycle.Conflict,
			message: []string{
				"the BMC is locked, reserved since 2026-11-20T12:00:00Z until 2026-11-20T13:00:00Z",
				"wait for the end of that work",
			},
		},
		{
			name:  "reserved by another user, locks allowed",
			locks: fixedLocks(theirs),
			opts:  allowAll,
			kind:  lifecycle.Conflict,
		},
		{name: "reserved by us", locks: fixedLocks(power.Lock{Reserved: true, OwnReservation: true})},
		{
			name:  "locked, and reserved by us",
			locks: fixedLocks(power.Lock{Locked: true, Reserved: true, OwnReservation: true}),
		},
		{
			name:  "OwnReservation without Reserved has no effect",
			locks: fixedLocks(power.Lock{Locked: true, OwnReservation: true}),
			kind:  lifecycle.Conflict,
		},
		{
			name:    "closed",
			locks:   fixedLocks(closed),
			kind:    lifecycle.Conflict,
			message: []string{"the BMC is closed to reservations", "find out why"},
		},
		{
			name:  "closed, locks allowed",
			locks: fixedLocks(power.Lock{Locked: true, Disabled: true}),
			opts:  allowAll,
			kind:  lifecycle.Conflict,
		},

		{
			name:    "unknown",
			locks:   failingLocks(lifecycle.NotFound),
			kind:    lifecycle.NotFound,
			message: []string{"AllowUnlisted", "injected failure"},
		},
		{
			name:    "unknown, named",
			locks:   failingLocks(lifecycle.NotFound),
			opts:    []power.GuardOption{allowUnlisted},
			refusal: "the lock is unknown: injected failure",
			reason:  "site network",
		},
		{
			name:  "unknown, another named",
			locks: failingLocks(lifecycle.NotFound),
			opts: []power.GuardOption{
				allowLocked, allowServiceDown, power.AllowUnlisted("x", "x3000c0s7b1"),
			},
			kind: lifecycle.NotFound,
		},
		{
			name:    "service is down",
			locks:   failingLocks(lifecycle.Unavailable),
			kind:    lifecycle.Unavailable,
			message: []string{"AllowLockServiceDown", "injected failure"},
		},
		{
			name:    "service is down, allowed",
			locks:   failingLocks(lifecycle.Unavailable),
			opts:    []power.GuardOption{allowServiceDown},
			refusal: "the lock cannot be looked up: injected failure",
			reason:  "HSM is down",
		},
		{
			name:  "service is down, other things allowed",
			locks: failingLocks(lifecycle.Unavailable),
			opts:  []power.GuardOption{allowLocked, allowUnlisted},
			kind:  lifecycle.Unavailable,
		},
		{name: "too slow", locks: failingLocks(lifecycle.Timeout), kind: lifecycle.Unavailable},
		{
			name:    "too slow, allowed",
			locks:   failingLocks(lifecycle.Timeout),
			opts:    []power.GuardOption{allowServiceDown},
			refusal: "the lock cannot be looked up: injected failure",
			reason:  "HSM is down",
		},
		{
			name:  "lookup is denied",
			locks: failingLocks(lifecycle.Denied),
			opts:  allowAll,
			kind:  lifecycle.Denied,
		},
		{
			name:  "lookup is unauthenticated",
			locks: failingLocks(lifecycle.Unauthenticated),
			opts:  allowAll,
			kind:  lifecycle.Unauthenticated,
		},
		{
			name:  "invalid response",
			locks: failingLocks(lifecycle.Invalid),
			opts:  allowAll,
			kind:  lifecycle.Invalid,
		},
		{
			name:  "internal error",
			locks: failingLocks(lifecycle.Internal),
			opts:  allowAll,
			kind:  lifecycle.Unavailable,
		},
		{
			name:  "Unknown of the lookup is not passed on",
			locks: failingLocks(lifecycle.Unknown),
			opts:  allowAll,
			kind:  lifecycle.Unavailable,
		},
		{
			name:  "canceled by itself",
			locks: failingLocks(lifecycle.Canceled),
			opts:  allowAll,
			kind:  lifecycle.Unavailable,
		},

		{name: "no locks", kind: lifecycle.Invalid, message: []string{"power.Locks"}},
		{
			name:    "no reason",
			locks:   fixedLocks(power.Lock{}),
			opts:    []power.GuardOption{power.AllowLocked(" ")},
			kind:    lifecycle.Invalid,
			message: []string{"the reason of AllowLocked is empty"},
		},
		{
			name:  "AllowLockServiceDown without a reason",
			locks: fixedLocks(power.Lock{}),
			opts:  []power.GuardOption{power.AllowLockServiceDown("")},
			kind:  lifecycle.Invalid,
		},
		{
			name:  "AllowUnlisted without a reason",
			locks: fixedLocks(power.Lock{}),
			opts:  []power.GuardOption{power.AllowUnlisted("", "x")},
			kind:  lifecycle.Invalid,
		},
		{
			name:    "AllowUnlisted without names",
			locks:   failingLocks(lifecycle.NotFound),
			opts:    []power.GuardOption{power.AllowUnlisted("because")},
			kind:    lifecycle.Invalid,
			message: []string{"names no BMC"},
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			machine := newMachineOn()
			var seen []power.Override
			record := power.OnOverride(func(_ context.Context, o power.Override) error {
				require.Len(t, machine.Calls(), len(seen), "the override is recorded before the write")
				seen = append(seen, o)
				return nil
			})
			ctl := power.Guard(machine, tt.locks, append(tt.opts, record)...)

			errs := tryAllWrites(t, ctl)

			refused := 0
			for name, err := range errs {
				require.Equal(t, tt.kind, lifecycle.KindOf(err), "%s: %v", name, err)
				for _, part := range tt.message {
					require.ErrorContains(t, err, part)
				}
				if err != nil {
					refused++
				}
			}
			require.Len(t, machine.Calls(), len(errs)-refused, "only permitted writes are sent, once each")

			if tt.refusal == "" {
				require.Empty(t, seen)
				return
			}
			require.Empty(t, cmp.Diff([]power.Override{
				{BMC: node, Write: "off", Refusal: tt.refusal, Reason: tt.reason},
				{BMC: node, Write: "boot from pxe, UEFI, next boot only", Refusal: tt.refusal, Reason: tt.reason},
			}, seen))
		})
	}
}

// Reads need no lock. An invalid Guard refuses them too.
func TestGuardReads(t *testing.T) {
	machine := newMachineOn()
	ctl := power.Guard(machine, locksFunc(func(context.Context, power.BMC) (power.Lock, error) {
		t.Error("a read asks for the lock")
		return power.Lock{}, nil
	}))

	state, err := ctl.State(t.Context(), node)
	require.NoError(t, err)
	require.Equal(t, power.On, state)
	_, err = ctl.BootOverride(t.Context(), node)
	require.NoError(t, err)
	require.Len(t, machine.Calls(), 2)

	tests := map[string]power.Controller{
		"no controller": power.Guard(nil, fixedLocks(power.Lock{})), "no locks": power.Guard(machine, nil),
	}
	for name, bad := range tests {
		t.Run(name, func(t *testing.T) {
			_, err := bad.State(t.Context(), node)
			require.ErrorIs(t, err, lifecycle.Invalid)
			_, err = bad.BootOverride(t.Context(), node)
			require.ErrorIs(t, err, lifecycle.Invalid)
		})
	}

	require.ErrorIs(t, power.Guard(nil, fixedLocks(power.Lock{})).Do(t.Context(), node, power.ActionOn),
		lifecycle.Invalid)
	require.Len(t, machine.Calls(), 2)
}

// An override that cannot be recorded is refused.
func TestGuardRefusesUnrecordedOverride(t *testing.T) {
	machine := newMachineOn()
	full := errors.New("the disk is full")
	ctl := power.Guard(machine, fixedLocks(power.Lock{Locked: true}), power.AllowLocked("policy"),
		power.OnOverride(func(context.Context, power.Override) error { return full }))

	for _, err := range tryAllWrites(t, ctl) {
		require.ErrorIs(t, err, lifecycle.Unavailable)
		require.ErrorIs(t, err, full)
	}
	require.Empty(t, machine.Calls())
}

// A source of locks that hangs leaves time for the command. When the caller's context ends during
// the lookup, the error shows that nothing was sent.
func TestGuardHangs(t *testing.T) {
	hangs := locksFunc(func(ctx context.Context, _ power.BMC) (power.Lock, error) {
		<-ctx.Done()
		return power.Lock{}, ctx.Err()
	})
	synctest.Test(t, func(t *testing.T) {
		machine := newMachineOn()
		start := time.Now()
		err := power.Guard(machine, hangs).Do(t.Context(), node, power.ActionReset)
		require.ErrorIs(t, err, lifecycle.Unavailable)
		require.Equal(t, 10*time.Second, time.Since(start))

		start = time.Now()
		require.NoError(t, power.Guard(machine, hangs, power.AllowLockServiceDown("it hangs")).Do(t.Context(), node,
			power.ActionReset))
		require.Equal(t, 10*time.Second, time.Since(start))
		require.Len(t, machine.Calls(), 1)

		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		err = power.Guard(machine, hangs, power.AllowLockServiceDown("it hangs")).Do(ctx, node, power.ActionCycle)
		require.ErrorIs(t, err, lifecycle.Unavailable)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, []power.Action{power.ActionReset}, machine.RecordedActions())
	})
}

// The functions of package power fail at once for a locked BMC, and retry while the source of the
// locks is unavailable.
func TestOperationsBehindAGuard(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		machine := newMachineOn()
		start := time.Now()
		ctl := power.Guard(machine, fixedLocks(power.Lock{Locked: true, By: "alice"}))

		errs := map[string]error{
			"TurnOff": power.TurnOff(t.Context(), ctl, node),
			"Cycle":   power.Cycle(t.Context(), ctl, node),
			"SetBoot": power.SetBoot(t.Context(), ctl, node, power.Boot{Device: power.PXE}),
		}
		for name, err := range errs {
			require.ErrorIs(t, err, lifecycle.Conflict, name)
			require.ErrorContains(t, err, "locked by alice", name)
		}

		require.NoError(t, power.TurnOn(t.Context(), ctl, node), "it is on already: nothing is to be sent")
		require.Zero(t, time.Since(start))
		require.Empty(t, machine.Calls(powertest.Do, powertest.SetBoot))

		lookups := 0
		ctl = power.Guard(machine, locksFunc(func(ctx context.Context, bmc power.BMC) (power.Lock, error) {
			lookups++
			if lookups <= 3 {
				return failingLocks(lifecycle.Unavailable)(ctx, bmc)
			}
			return power.Lock{}, nil
		}))
		require.NoError(t, power.TurnOff(t.Context(), ctl, node))
		require.Equal(t, []power.Action{power.ActionOff}, machine.RecordedActions())

		err := power.TurnOn(t.Context(), power.Guard(machine, failingLocks(lifecycle.Unavailable)), node)
		require.ErrorIs(t, err, lifecycle.Timeout)
		require.ErrorContains(t, err, "commands sent: 0")
		require.ErrorContains(t, err, "AllowLockServiceDown")

		err = power.Guard(newMachineOn(), failingLocks(lifecycle.Unavailable)).Do(t.Context(), node, power.ActionCycle)
		require.ErrorIs(t, err, lifecycle.Unavailable, "not Unknown: nothing was sent")
	})
}

// A write that the Guard refuses does not reach the cluster.
func TestGuardOfACluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 2})
		bmc := power.BMC{Name: "x3000c0s2b0", Host: cluster.Machine("ncn-w001").BMC()}
		neighbour := power.BMC{Name: "x3000c0s3b0", Host: cluster.Machine("ncn-w002").BMC()}
		ctl := power.Guard(cluster.Power(), cluster.Locks())
		undrained := fakes.AllowUnsafe(t.Context())
		requireRefused := func(kind lifecycle.Kind, part string) {
			t.Helper()
			before := len(cluster.Calls())
			errs := map[string]error{
				"SetBoot": power.SetBoot(t.Context(), ctl, bmc, power.Boot{Device: power.PXE}),
				"TurnOff": power.TurnOff(t.Context(), ctl, bmc),
			}
			for name, err := range errs {
				require.Equal(t, kind, lifecycle.KindOf(err), "%s: %v", name, err)
				require.ErrorContains(t, err, part, name)
			}
			require.Len(t, cluster.Calls(), before)
		}

		cluster.LockBMC("ncn-w001", "alice", "firmware")
		requireRefused(lifecycle.Conflict, "locked by alice (firmware)")
		require.NoError(t, power.TurnOff(undrained, ctl, neighbour), "its neighbour is not locked")
		require.NoError(t, power.TurnOn(t.Context(), ctl, neighbour))

		key := fakeaccess.ClusterOf(cluster).ReserveBMC("ncn-w001", "us", "rebuild", time.Hour)
		requireRefused(lifecycle.Conflict, "reserved by us (rebuild)")
		require.NoError(t, power.TurnOff(undrained, power.Guard(cluster.Power(), cluster.Locks(key)), bmc))
		require.NoError(t, power.TurnOn(t.Context(), power.Guard(cluster.Power(), cluster.Locks(key)), bmc))

		fakeaccess.ClusterOf(cluster).DisableBMCReservations("ncn-w001")
		cluster.UnlockBMC("ncn-w001")
		requireRefused(lifecycle.Conflict, "closed to reservations")

		fakeaccess.ClusterOf(cluster).EnableBMCReservations("ncn-w001")
		cluster.LockBMC("x3000c0s2b0n0", "bob", "")
		requireRefused(lifecycle.Conflict, "locked by bob")

		fakeaccess.ClusterOf(cluster).RemoveNodeFromHSM("ncn-w001")
		requireRefused(lifecycle.NotFound, "AllowUnlisted")

		cluster.Fail(fakes.HSMLocks.On("ncn-w002").Times(2), lifecycle.Unavailable)
		require.NoError(t, power.TurnOff(undrained, ctl, neighbour), "a brief outage of HSM is retried")
	})
}
