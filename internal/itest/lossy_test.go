package itest_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/fakebmc"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/ipmi"
)

var networkSeed = flag.Uint64("network-seed", 0, "run the tests on a bad network with this seed alone")

// lateness is the most by which a datagram is late on a bad network; so they overtake one another.
const lateness = 400 * time.Millisecond

// Payload types of session setup (IPMI v2.0, table 13-16).
const (
	openSession = 0x10
	rakp1       = 0x12
	rakp3       = 0x14
)

// startLossyRelay loses one in twelve datagrams, repeats one in six and delays one in four, each
// way, by chance. Of what a client sends, only session setup is repeated: see TestRepeatedCommand.
// While recovered is true, all datagrams pass; nil means never.
func startLossyRelay(t *testing.T, seed uint64, target string, recovered *atomic.Bool) string {
	t.Helper()
	var mu sync.Mutex
	chance := rand.New(rand.NewPCG(seed, 623))
	met := map[string]int{}
	relay, err := fakebmc.NewRelay(target, func(p fakebmc.Packet) fakebmc.Verdict {
		mu.Lock()
		defer mu.Unlock()
		met["all"]++
		switch n := chance.IntN(12); {
		case recovered != nil && recovered.Load():
		case n == 0:
			met["lost"]++
			return fakebmc.Verdict{Drop: true}
		case n <= 2 && (!p.ToBMC || p.Type == openSession || p.Type == rakp1 || p.Type == rakp3):
			met["repeated"]++
			return fakebmc.Verdict{Duplicates: 1 + chance.IntN(2)}
		case n <= 5:
			met["late"]++
			return fakebmc.Verdict{Delay: time.Duration(chance.Int64N(int64(lateness)))}
		}
		return fakebmc.Verdict{}
	})
	require.NoError(t, err)
	t.Cleanup(func() {
		require.NoError(t, relay.Close())
		t.Logf("seed %d: of %d datagrams %d were lost, %d repeated, %d late; again with -network-seed=%[1]d", seed,
			met["all"], met["lost"], met["repeated"], met["late"])
	})
	return relay.Addr()
}

// runForEachSeed runs a test for each seed, all at once, beside the other tests that call it: they
// wait, most of the time.
func runForEachSeed(t *testing.T, test func(t *testing.T, seed uint64)) {
	t.Parallel()
	seeds := []uint64{1, 2, 3, 4}
	if *networkSeed != 0 {
		seeds = []uint64{*networkSeed}
	}
	for _, seed := range seeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			logDuration(t)
			test(t, seed)
		})
	}
}

// recordedActions are the changes that were made to the simulator's machine, in order.
func (s ipmiSimulator) recordedActions(t *testing.T) []string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(s.dir, "did"))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	require.NoError(t, err)
	return strings.Split(strings.TrimSpace(string(text)), "\n")
}

// effects are what the simulator does for an action.
var effects = map[power.Action][]string{
	power.ActionOn: {"power 1"}, power.ActionOff: {"power 0"}, power.ActionReset: {"reset 1"},
	power.ActionSoftOff: {"shutdown 1"},
	power.ActionCycle:   {"power 0", "power 1"},
}

// On a network that loses, delays, repeats and reorders datagrams, what our client answers is true:
// nil says that it was done, once; Unknown that it was done once or not at all; and any other kind
// that it was not done. A question is answered rightly or not at all. No session stays behind at
// the simulator, but for the time after which it forgets one.
func TestBadNetworkToIPMISimulator(t *testing.T) {
	runForEachSeed(t, func(t *testing.T, seed uint64) {
		s := startSimulator(t)
		far := power.BMC{Name: bmcName, Host: startLossyRelay(t, seed, s.Host, nil)}
		ctl := ipmi.New(ipmi.Config{Credentials: newCredential(bmcUser, bmcPassword), CipherSuites: []int{3}})
		near := ipmi.New(ipmi.Config{Credentials: newCredential(bmcUser, bmcPassword), CipherSuites: []int{3}})
		chance := rand.New(rand.NewPCG(seed, 1))
		kinds := map[string]int{}
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		for range 8 {
			actions := slices.Sorted(maps.Keys(effects))
			action := actions[chance.IntN(len(actions))]
			state, err := ctl.State(ctx, far)
			kinds["state "+string(lifecycle.KindOf(err))]++
			if err == nil {
				now, err := near.State(ctx, s.BMC)
				require.NoError(t, err)
				require.Equal(t, now, state)
			} else {
				require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "%v", err)
			}

			before := len(s.recordedActions(t))
			err = ctl.Do(ctx, far, action)
			kinds[string(action)+" "+string(lifecycle.KindOf(err))]++
			time.Sleep(lateness + 50*time.Millisecond) // what is still on its way arrives: nothing would show it
			seen := func() []string { return s.recordedActions(t)[before:] }
			if action == power.ActionCycle && len(seen()) > 0 {
				waitUntil(t, "the cycle is over", func() bool { return len(seen()) >= 2 })
				time.Sleep(lateness)
			}
			switch done := seen(); lifecycle.KindOf(err) {
			case "":
				require.Equal(t, effects[action], done)
			case lifecycle.Unknown:
				if len(done) > 0 {
					require.Equal(t, effects[action], done)
				}
			case lifecycle.Unavailable:
				require.Empty(t, done, "%v", err)
			default:
				t.Errorf("%s: %v", action, err)
			}
		}
		t.Logf("%v", kinds)
		requireNoSessions(t, s)
	})
}

// requireNoSessions requires that the simulator has no session, soon: those that it was not told of
// the end of it forgets.
func requireNoSessions(t *testing.T, s ipmiSimulator) {
	t.Helper()
	host, port, _ := strings.Cut(s.Host, ":")
	tool := findProgram(t, "ipmitool", "ipmitool")
	active := func() string { // the fourth byte counts, this one too (IPMI v2.0, table 22-25)
		return strings.Fields(commandOutput(t, tool, "-I", "lanplus", "-H", host, "-p", port, "-U", bmcUser, "-P",
			bmcPassword, "-C", "3", "raw", "0x06", "0x3d", "0x00"))[2]
	}
	began := time.Now()
	require.Eventually(t, func() bool { return active() == "01" }, patience, time.Second, "sessions stay behind")
	t.Logf("no session after %.0f s", time.Since(began).Seconds())
}

// The verbs get over such a network: the machine ends in the state that was asked for, and the
// BMC's own cycle is done at most once, whatever became of the answer.
//
// Random losses can outlast any deadline, and can hit all three sends of a command. So the network
// recovers during each verb, in time for the last send and for one whole session.
func TestBadNetworkPowerVerbs(t *testing.T) {
	const badFor = 25 * time.Second
	var early atomic.Int32
	t.Cleanup(func() {
		t.Logf("%d verbs succeeded before the network recovered", early.Load())
		require.Positive(t, early.Load())
	})
	runForEachSeed(t, func(t *testing.T, seed uint64) {
		s := startSimulator(t)
		var recovered atomic.Bool
		far := power.BMC{Name: bmcName, Host: startLossyRelay(t, seed, s.Host, &recovered)}
		ctl := ipmi.New(ipmi.Config{
			Credentials: newCredential(bmcUser, bmcPassword), CipherSuites: []int{3}, Timeout: 5 * time.Second,
		})
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		poll := power.WithPollInterval(50*time.Millisecond, 200*time.Millisecond)
		for _, v := range []struct {
			name, ends string
			verb       func() error
		}{
			{"on", "power 1", func() error { return power.TurnOn(ctx, ctl, far, poll) }},
			{"native cycle", "power 1", func() error {
				return power.Cycle(ctx, ctl, far, poll, power.WithNativeCycle(),
					power.WithTimeout(badFor+15*time.Second))
			}},
			{
				"cycle", "power 1", func() error {
					return power.Cycle(ctx, ctl, far, poll, power.WithSettleTime(100*time.Millisecond))
				},
			},
			{
				"off", "power 0", func() error {
					return power.TurnOff(ctx, ctl, far, poll, power.WithSettleTime(100*time.Millisecond))
				},
			},
		} {
			before := len(s.recordedActions(t))
			recovered.Store(false)
			recovery := time.AfterFunc(badFor, func() { recovered.Store(true) })
			err := v.verb()
			if recovery.Stop() && err == nil {
				early.Add(1)
			}
			time.Sleep(lateness + 50*time.Millisecond)
			all := s.recordedActions(t)
			t.Logf("%s: %v, %v", v.name, all[before:], err)
			if v.name == "native cycle" {
				waitUntil(t, "the cycle is over", func() bool {
					all = s.recordedActions(t)
					return all[len(all)-1] == "power 1"
				})
				require.LessOrEqual(t, countEqual(all[before:], "power 0"), 1)
				switch lifecycle.KindOf(err) {
				case "", lifecycle.Unknown: // the time off may not have been seen
				case lifecycle.Unavailable:
					require.Empty(t, all[before:], "%v", err)
				default:
					t.Error(err)
				}
				continue
			}
			require.NoError(t, err)
			require.Equal(t, v.ends, all[len(all)-1])
		}
	})
}

// A datagram that the network repeats is the same one, with the same number, and a BMC drops it
// (IPMI v2.0 §6.12.11). Two known differences from that: neither ipmi_sim nor go-ipmi's server
// does. Ours sends one all the same; a network that repeats it between there and such a BMC is out
// of a client's reach.
func TestRepeatedCommand(t *testing.T) {
	logDuration(t)
	for name, start := range map[string]func() (bmc string, done func() int){
		"ipmi_sim": func() (string, func() int) {
			s := startSimulator(t)
			return s.Host, func() int { return countEqual(s.recordedActions(t), "reset 1") }
		},
		"go-ipmi's server": func() (string, func() int) {
			f := startFakeBMC(t, power.On)
			return f.srv.Addr(), func() int { return len(f.machine.RecordedActions()) }
		},
	} {
		t.Run(name, func(t *testing.T) {
			bmc, done := start()
			sent := map[uint32]int{}
			var mu sync.Mutex
			relay, err := fakebmc.NewRelay(bmc, func(p fakebmc.Packet) fakebmc.Verdict {
				if !p.ToBMC || p.Session == 0 {
					return fakebmc.Verdict{}
				}
				mu.Lock()
				defer mu.Unlock()
				sent[p.Seq]++
				return fakebmc.Verdict{Duplicates: 1}
			})
			require.NoError(t, err)
			defer relay.Close()
			ctl := ipmi.New(ipmi.Config{Credentials: newCredential(bmcUser, bmcPassword)})
			require.NoError(t, ctl.Do(testContext(t), power.BMC{Name: bmcName, Host: relay.Addr()}, power.ActionReset))
			time.Sleep(100 * time.Millisecond) // for the second one to arrive: nothing would show it
			mu.Lock()
			defer mu.Unlock()
			for seq, n := range sent {
				require.Equal(t, 1, n, "number %d", seq)
			}
			t.Logf("a reset that was sent once, and repeated by the network, is done %d times", done())
			require.Contains(t, []int{1, 2}, done())
		})
	}
}

// A datagram of session setup that the network repeats may spoil the session: the BMC answers the
// second RAKP message 1 with another random number, and takes what follows for the wrong password,
// or even for the wrong name. Nothing is done then, and the credential is not blamed. Here every
// one is repeated, also of the second try.
func TestRepeatedSetup(t *testing.T) {
	logDuration(t)
	sim, fake := startSimulator(t), startFakeBMC(t, power.On)
	for name, bmc := range map[string]struct{ host, says string }{
		"ipmi_sim": {sim.Host, "off"}, "go-ipmi's server": {fake.srv.Addr(), "on"},
	} {
		for message, kinds := range map[byte][]lifecycle.Kind{
			openSession: {""},
			rakp1:       {"", lifecycle.Unavailable},
			rakp3:       {"", lifecycle.Unavailable},
		} {
			t.Run(fmt.Sprintf("%s, message %#x", name, message), func(t *testing.T) {
				relay, err := fakebmc.NewRelay(bmc.host, func(p fakebmc.Packet) fakebmc.Verdict {
					if p.ToBMC && p.Type == message {
						return fakebmc.Verdict{Duplicates: 1}
					}
					return fakebmc.Verdict{}
				})
				require.NoError(t, err)
				defer relay.Close()
				ctl := ipmi.New(ipmi.Config{Credentials: newCredential(bmcUser, bmcPassword), CipherSuites: []int{3}})
				state, err := ctl.State(testContext(t), power.BMC{Name: bmcName, Host: relay.Addr()})
				t.Logf("%q, %v", state, err)
				require.Contains(t, kinds, lifecycle.KindOf(err), "%v", err)
				if err == nil {
					require.Equal(t, power.State(bmc.says), state)
				}
			})
		}
	}
}

// Debian's ipmitool sees through such a network what it would see of a BMC that is not ours: it
// answers rightly or says that it cannot, what was done was done once, and no session stays behind.
// It is told not to repeat commands: those that it repeats it numbers anew, and they have their
// effect again, at every BMC.
func TestBadNetworkFromIPMITool(t *testing.T) {
	tool := findProgram(t, "ipmitool", "ipmitool")
	runForEachSeed(t, func(t *testing.T, seed uint64) {
		f := startFakeBMC(t, power.On)
		host, port, _ := strings.Cut(startLossyRelay(t, seed, f.srv.Addr(), nil), ":")
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		ipmitool := func(words ...string) (string, error) {
			out, err := exec.CommandContext(ctx, tool, append([]string{
				"-I", "lanplus", "-H", host, "-p", port, "-U", bmcUser, "-P", bmcPassword, "-C", "17", "-N", "1",
				"-R", "1", "power",
			}, words...)...).Output()
			return strings.TrimSpace(string(out)), err
		}
		succeeded, failed := 0, 0
		for i := range 6 {
			state, err := f.machine.State(ctx, power.BMC{})
			require.NoError(t, err)
			said, err := ipmitool("status")
			if err == nil && said != "" {
				require.Equal(t, "Chassis Power is "+string(state), said)
			}
			action, word := power.ActionCycle, "cycle"
			if i%2 == 1 {
				action, word = power.ActionReset, "reset"
			}
			before := len(f.machine.RecordedActions())
			_, err = ipmitool(word)
			time.Sleep(lateness + 50*time.Millisecond)
			done := f.machine.RecordedActions()[before:]
			if err == nil {
				succeeded++
				require.Equal(t, []power.Action{action}, done)
			} else {
				failed++
				require.LessOrEqual(t, len(done), 1)
			}
		}
		t.Logf("%d commands succeeded, %d failed", succeeded, failed)
		began := time.Now()
		require.Eventually(t, func() bool { return f.srv.SessionCount() == 0 }, patience, time.Second,
			"sessions stay behind")
		t.Logf("no session after %.0f s", time.Since(began).Seconds())
	})
}
