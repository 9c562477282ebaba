package redfish_test

import (
	"context"
	"fmt"
	"net/http"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/fakemodel/redfishserver"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/powertest"
	"github.com/ncnkit/lifecycle/power/redfish"
)

// forEachAuth runs a subtest for a BMC with basic authentication, and for one that needs sessions.
func forEachAuth(t *testing.T, test func(t *testing.T, sessionOnly bool)) {
	runInBubble(t, "basic", func(t *testing.T) { test(t, false) })
	runInBubble(t, "session", func(t *testing.T) { test(t, true) })
}

// count401s returns how many requests the BMC has answered with 401.
func (f *bmcFixture) count401s() (count int) {
	for _, e := range f.requestsWithMethod("GET", "POST", "PATCH", "DELETE") {
		if e.Status == http.StatusUnauthorized {
			count++
		}
	}
	return count
}

func TestOperationSurvivesOneRejectionOfAPasswordThatHasWorked(t *testing.T) {
	kubeadm := fakes.Layout{Kubeadm: true, Masters: 3, Workers: 3}
	tests := []struct {
		name, node string
		layout     fakes.Layout
		operation  func(context.Context, ncn.Host, ...ncn.Option) error
		generation int
	}{
		{name: "reboot", node: "worker2", layout: kubeadm, operation: ncn.Reboot, generation: 1},
		{name: "rebuild", node: "worker2", layout: kubeadm, operation: ncn.Rebuild, generation: 2},
		{
			name:       "rebuild on CSM",
			node:       "ncn-w002",
			layout:     fakes.Layout{Workers: 3},
			operation:  ncn.Rebuild,
			generation: 2,
		},
	}
	for _, tt := range tests {
		run := func(t *testing.T, rejected ...int) (requests int) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, tt.layout)
				node, err := cluster.Node(t.Context(), tt.node)
				require.NoError(t, err)
				personality := redfishserver.Personality{Stray401s: rejected}
				bmc := newVendorBMC(t, cluster.Power(), power.BMCOf(node), personality)
				site := cluster.Site()
				login := lifecycle.Credential{Username: user, Password: lifecycle.NewSecret(password)}
				site.Power = redfish.New(redfish.Config{
					HTTP:        &http.Client{Transport: bmc},
					Credentials: lifecycle.StaticCredentials{"bmc/" + bmc.bmc.String(): login},
				})

				require.NoError(t, tt.operation(t.Context(), site.Host(tt.node), ncn.Worker))

				require.Equal(t, tt.generation, cluster.Machine(tt.node).Generation())
				requests = bmc.ValidRequestCount()
			})
			return requests
		}

		t.Run(tt.name, func(t *testing.T) {
			// Before the first request has succeeded, nothing shows that the password is right.
			for at := run(t); at > 1; at -= level.Sample(17, 1) {
				t.Run(fmt.Sprint("request ", at), func(t *testing.T) { run(t, at) })
			}
		})
	}
}

// The rejected requests include logins, reads, the PATCH, the reset and the poll of its task.
func TestCommandsTakeEffectOnceDespiteStray401s(t *testing.T) {
	run := func(t *testing.T, p redfishserver.Personality) (requests int) {
		synctest.Test(t, func(t *testing.T) {
			machine := &powertest.Machine{Initial: power.On}
			bmc := newVendorBMC(t, machine, power.BMC{Name: bmcName, Host: "10.1.0.7"}, p)
			ctl := bmc.newController()

			require.NoError(t, ctl.SetBoot(t.Context(), bmc.bmc, pxe))
			override, err := ctl.BootOverride(t.Context(), bmc.bmc)
			require.NoError(t, err)
			require.NoError(t, ctl.Do(t.Context(), bmc.bmc, power.ActionReset))

			require.Equal(t, pxe, override)
			require.Equal(t, actionList(power.ActionReset), machine.RecordedActions())
			requests = bmc.ValidRequestCount()
		})
		return requests
	}

	for auth, sessionOnly := range map[string]bool{"basic": false, "session": true} {
		t.Run(auth, func(t *testing.T) {
			p := redfishserver.Personality{SessionOnly: sessionOnly, HasTasks: true}
			for at := run(t, p); at > 1; at-- {
				// Four requests later, the first retry has succeeded, even with a new session.
				for _, rejected := range [][]int{{at}, {at, at + 4}} {
					p.Stray401s = rejected
					t.Run(fmt.Sprint("requests ", p.Stray401s), func(t *testing.T) { run(t, p) })
				}
			}
		})
	}
}

func TestSessionWhoseTokenWasRejectedIsClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := redfishserver.Personality{SessionOnly: true, Sessions: 1, Stray401s: []int{2}}
		f := newBMCFixture(t, &powertest.Machine{}, p)

		_, err := f.ctl.State(t.Context(), f.bmc)

		require.NoError(t, err, "the only session slot must be free for the second login")
	})
}

func TestWrongPasswordIsSentOnce(t *testing.T) {
	for _, auth := range []redfish.Auth{"", redfish.Basic, redfish.Session} {
		runInBubble(t, fmt.Sprintf("auth %q", auth), func(t *testing.T) {
			f := newBMCFixture(t, &powertest.Machine{}, redfishserver.Personality{},
				func(c *redfish.Config) { c.Auth = auth })
			f.srv.SetPassword(lifecycle.NewSecret("canary-other"))

			err := power.TurnOn(t.Context(), f.ctl, f.bmc)

			require.ErrorIs(t, err, lifecycle.Unauthenticated)
			require.Equal(t, 1, f.count401s())
		})
	}
}

// A busy BMC responds without having checked the password.
func TestBusyResponseDoesNotShowThatThePasswordWorks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		address := power.BMC{Name: bmcName, Host: "10.1.0.7"}
		bmc := newVendorBMC(t, &powertest.Machine{}, address, redfishserver.Personality{})
		bmc.SetPassword(lifecycle.NewSecret("canary-other"))
		attempts := 0
		busyAtFirst := roundTripFunc(func(r *http.Request) (*http.Response, error) {
			if r.Header.Get("Authorization") == "" {
				return bmc.RoundTrip(r)
			}
			attempts++
			if attempts == 1 {
				return &http.Response{StatusCode: http.StatusServiceUnavailable, Body: http.NoBody}, nil
			}
			return bmc.RoundTrip(r)
		})
		client := &http.Client{Transport: busyAtFirst}
		ctl := redfish.New(redfish.Config{Credentials: &countingCredentials{}, HTTP: client})

		_, err := ctl.State(t.Context(), bmc.bmc)

		require.ErrorIs(t, err, lifecycle.Unauthenticated)
		require.Equal(t, 2, attempts, "one 503 and one 401")
	})
}

func TestChangedPasswordCostsOneExtraAttempt(t *testing.T) {
	forEachAuth(t, func(t *testing.T, sessionOnly bool) {
		f := newBMCFixture(t, &powertest.Machine{}, redfishserver.Personality{SessionOnly: sessionOnly})
		_, err := f.ctl.State(t.Context(), f.bmc)
		require.NoError(t, err)
		f.srv.SetPassword(lifecycle.NewSecret("canary-other"))
		before := f.count401s()

		const callers = 3
		var wg sync.WaitGroup
		for range callers {
			wg.Go(func() { assert.ErrorIs(t, power.TurnOn(t.Context(), f.ctl, f.bmc), lifecycle.Unauthenticated) })
		}
		wg.Wait()

		require.Equal(t, callers+1, f.count401s()-before, "one attempt for each caller, and one retry in all")
	})
}

// SetBoot ignores a failed read-back, and would go on to write the settings object.
func TestOperationSendsNothingAfterItsPasswordWasRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var f *bmcFixture
		machine := &powertest.Machine{Hook: func(_ context.Context, c powertest.Call) (bool, error) {
			if c.Op == powertest.SetBoot {
				f.srv.SetPassword(lifecycle.NewSecret("canary-other"))
			}
			return true, nil
		}}
		f = newBMCFixture(t, machine, redfishserver.Personality{ReadOnlySettings: true})

		require.NoError(t, f.ctl.SetBoot(t.Context(), f.bmc, pxe), "the BMC has accepted the override")

		require.Equal(t, 2, f.count401s())
	})
}

func TestNewPasswordThatHasNeverWorkedIsSentOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newBMCFixture(t, &powertest.Machine{}, redfishserver.Personality{})
		_, err := f.ctl.State(t.Context(), f.bmc)
		require.NoError(t, err)
		f.srv.SetPassword(lifecycle.NewSecret("canary-other"))
		f.vault.respond = func(int) (lifecycle.Credential, error) {
			return lifecycle.Credential{Username: user, Password: lifecycle.NewSecret("canary-typo")}, nil
		}

		_, err = f.ctl.State(t.Context(), f.bmc)

		require.ErrorIs(t, err, lifecycle.Unauthenticated)
		require.Equal(t, 2, f.count401s(), "the old password once, and the new one once")
	})
}

// The vault may run on the node that is being rebuilt.
func TestPasswordStaysCachedAfterAStray401(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newBMCFixture(t, &powertest.Machine{}, redfishserver.Personality{Stray401s: []int{3}})
		_, err := f.ctl.State(t.Context(), f.bmc)
		require.NoError(t, err)
		f.vault.respond = func(int) (lifecycle.Credential, error) { return lifecycle.Credential{}, lifecycle.Unavailable }

		for range 2 {
			_, err = f.ctl.State(t.Context(), f.bmc)
			require.NoError(t, err)
		}

		require.Equal(t, 1, f.count401s())
	})
}

func TestStray401IsRetriedWithinAShortTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newBMCFixture(t, &powertest.Machine{}, redfishserver.Personality{Stray401s: []int{2}},
			func(c *redfish.Config) { c.Timeout = time.Second })

		_, err := f.ctl.State(t.Context(), f.bmc)

		require.NoError(t, err)
	})
}

func TestCancellationBeforeTheRetryDoesNotBlameThePassword(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newBMCFixture(t, &powertest.Machine{}, redfishserver.Personality{Stray401s: []int{2}})
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, cancel)

		_, err := f.ctl.State(ctx, f.bmc)

		require.Equal(t, lifecycle.Canceled, lifecycle.KindOf(err), "%v", err)
	})
}

func TestResetIsNotRetriedAfterTheLeaseWasLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		machine := &powertest.Machine{}
		f := newBMCFixture(t, machine, redfishserver.Personality{Stray401s: []int{3}}) // two reads, then the reset
		owner := journal.NewMemory().Process("old")
		var err error
		step := lifecycle.Step{ID: "send", Effect: lifecycle.OneShot, Do: func(ctx context.Context) error {
			time.AfterFunc(time.Second, owner.ExpireLeases) // during the pause before the retry
			err = f.ctl.Do(ctx, f.bmc, power.ActionOn)
			return err
		}}
		plan := &lifecycle.Plan{ID: "paused", Kind: "test", Target: "n1", Steps: []lifecycle.Step{step}}

		require.Error(t, engine.Run(t.Context(), plan, engine.WithJournal(owner)))

		require.ErrorIs(t, err, lifecycle.Conflict)
		require.Empty(t, machine.RecordedActions())
	})
}
