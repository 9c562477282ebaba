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
	"github.com/ncnkit/lifecycle/internal/test/ipmirelay"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/ipmi"
)

var networkSeed = flag.Uint64("network-seed", 0, "run the tests on a bad network with this seed alone")

// maxDelay is the longest delay of a datagram. Different delays reorder the datagrams.
const maxDelay = 400 * time.Millisecond

// Payload types of session setup (IPMI v2.0, table 13-16).
const (
	openSession = 0x10
	rakp1       = 0x12
	rakp3       = 0x14
)

// badNetwork randomly loses one in twelve datagrams, duplicates one in six and delays one in four.
// It duplicates the client's datagrams only during session setup: see TestRepeatedCommand.
type badNetwork struct {
	recovered atomic.Bool // all datagrams pass

	mu     sync.Mutex
	random *rand.Rand
	counts map[string]int
}

func newBadNetwork(t *testing.T, seed uint64) *badNetwork {
	n := &badNetwork{random: rand.New(rand.NewPCG(seed, 623)), counts: map[string]int{}}
	t.Cleanup(func() {
		t.Logf("seed %d: of %d datagrams %d were lost, %d repeated, %d late; again with -network-seed=%[1]d", seed,
			n.counts["all"], n.counts["lost"], n.counts["repeated"], n.counts["late"])
	})
	return n
}

func (n *badNetwork) rule(p ipmirelay.Packet) ipmirelay.Verdict {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.counts["all"]++

	isSetup := p.Type == openSession || p.Type == rakp1 || p.Type == rakp3
	mayDuplicate := !p.ToBMC || isSetup
	switch roll := n.random.IntN(12); {
	case n.recovered.Load():
	case roll == 0:
		n.counts["lost"]++
		return ipmirelay.Verdict{Drop: true}
	case roll <= 2 && mayDuplicate:
		n.counts["repeated"]++
		return ipmirelay.Verdict{Duplicates: 1 + n.random.IntN(2)}
	case roll <= 5:
		n.counts["late"]++
		return ipmirelay.Verdict{Delay: time.Duration(n.random.Int64N(int64(maxDelay)))}
	}
	return ipmirelay.Verdict{}
}

// reach calls f with a BMC that leads to target over the network. Datagrams that are on their way
// when f returns are lost, so none arrives after reach has returned.
func (n *badNetwork) reach(t *testing.T, target string, f func(relayed power.BMC)) {
	t.Helper()
	relay, err := ipmirelay.New(target, n.rule)
	require.NoError(t, err)
	defer func() { require.NoError(t, relay.Close()) }()
	f(power.BMC{Name: bmcName, Host: relay.Addr()})
}

// runForEachSeed runs a subtest for each seed. They all run concurrently, because they mostly wait.
func runForEachSeed(t *testing.T, test func(t *testing.T, seed uint64)) {
	t.Parallel()
	seeds := []uint64{1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16}
	if *networkSeed != 0 {
		seeds = []uint64{*networkSeed}
	}

	var wg sync.WaitGroup
	for _, seed := range seeds {
		wg.Go(func() { // t.Parallel would limit how many seeds wait at once
			t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { test(t, seed) })
		})
	}
	wg.Wait()
}

// recordedActions returns the changes that were made to the simulator's machine, in order.
func (s ipmiSimulator) recordedActions(t *testing.T) []string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(s.dir, "did"))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	require.NoError(t, err)
	return strings.Split(strings.TrimSpace(string(text)), "\n")
}

// turnOnByHand turns the simulator's machine on without recording an action.
func (s ipmiSimulator) turnOnByHand(t *testing.T) {
	t.Helper()
	require.NoError(t, os.WriteFile(filepath.Join(s.dir, "power"), []byte("1"), 0o600))
}

// currentState asks the simulator directly. The simulator handles datagrams one by one, so it has
// handled all earlier datagrams when it responds.
func (s ipmiSimulator) currentState(t *testing.T) (state power.State) {
	t.Helper()
	ctl := ipmi.New(ipmi.Config{Credentials: newCredential(bmcUser, bmcPassword), CipherSuites: []int{3}})
	waitUntil(t, "ipmi_sim responds", func() bool {
		var err error
		state, err = ctl.State(t.Context(), s.BMC)
		return err == nil
	})
	return state
}

// effects maps each action to the changes that the simulator records for it.
var effects = map[power.Action][]string{
	power.ActionOn: {"power 1"}, power.ActionOff: {"power 0"}, power.ActionReset: {"reset 1"},
	power.ActionSoftOff: {"shutdown 1"},
	power.ActionCycle:   {"power 0", "power 1"},
}

// The client's results stay accurate on a lossy network. nil means that the action happened once,
// Unknown that it happened at most once, and any other kind that it did not happen. A query either
// fails or returns the right state.
func TestBadNetworkToIPMISimulator(t *testing.T) {
	level.SkipUnlessFull(t, "waits for retransmissions in real time")

	runForEachSeed(t, func(t *testing.T, seed uint64) {
		s := startSimulator(t)
		if seed%2 == 0 {
			s.turnOnByHand(t)
		}
		network := newBadNetwork(t, seed)
		ctl := ipmi.New(ipmi.Config{Credentials: newCredential(bmcUser, bmcPassword), CipherSuites: []int{3}})
		random := rand.New(rand.NewPCG(seed, 1))

		for range 2 {
			actions := slices.Sorted(maps.Keys(effects))
			action := actions[random.IntN(len(actions))]

			var state power.State
			var err error
			network.reach(t, s.Host, func(relayed power.BMC) { state, err = ctl.State(t.Context(), relayed) })
			if err == nil {
				require.Equal(t, s.currentState(t), state)
			} else {
				require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "%v", err)
			}

			before := len(s.recordedActions(t))
			network.reach(t, s.Host, func(relayed power.BMC) { err = ctl.Do(t.Context(), relayed, action) })
			t.Logf("state %q, then %s: %q", state, action, lifecycle.KindOf(err))
			s.currentState(t) // waits until the simulator has handled all datagrams
			seen := func() []string { return s.recordedActions(t)[before:] }
			if action == power.ActionCycle && len(seen()) > 0 {
				waitUntil(t, "the cycle is over", func() bool { return len(seen()) >= 2 })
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
	})
}

// countingController counts the commands of one operation that got no response.
type countingController struct {
	power.Controller
	network    *badNetwork
	unanswered int // commands
}

// Do lets the network recover before a single-node operation's third and last send.
func (c *countingController) Do(ctx context.Context, bmc power.BMC, a power.Action) error {
	err := c.Controller.Do(ctx, bmc, a)
	if lifecycle.KindOf(err) == lifecycle.Unknown {
		c.unanswered++
	}
	c.network.recovered.Store(c.unanswered >= 2)
	return err
}

// Power operations reach the requested state despite a lossy network.
//
// Each seed runs one operation. Random losses can hit all three sends of a command, so the network
// recovers before the last send.
func TestBadNetworkPowerOperations(t *testing.T) {
	level.SkipUnlessFull(t, "waits for retransmissions in real time")

	operations := []struct {
		name      string
		operation func(context.Context, power.Controller, power.BMC, ...power.Option) error
		ends      power.State
	}{
		{"on", power.TurnOn, power.On},
		{"cycle", power.Cycle, power.On},
		{"off", power.TurnOff, power.Off},
	}

	var early atomic.Int32
	t.Cleanup(func() {
		t.Logf("%d operations succeeded before the network recovered", early.Load())
		if *networkSeed == 0 {
			require.Positive(t, early.Load())
		}
	})

	runForEachSeed(t, func(t *testing.T, seed uint64) {
		tt := operations[seed%uint64(len(operations))]
		s := startSimulator(t)
		if tt.name != "on" {
			s.turnOnByHand(t)
		}
		network := newBadNetwork(t, seed)
		ctl := &countingController{network: network, Controller: ipmi.New(ipmi.Config{
			Credentials: newCredential(bmcUser, bmcPassword), CipherSuites: []int{3}, Timeout: 5 * time.Second,
		})}
		opts := []power.Option{
			power.WithTimeout(patience), power.WithPollInterval(50*time.Millisecond, 200*time.Millisecond),
			power.WithSettleTime(100 * time.Millisecond),
			power.WithRetryInterval(time.Millisecond), // the simulator obeys at once
		}

		var err error
		network.reach(t, s.Host, func(relayed power.BMC) { err = tt.operation(t.Context(), ctl, relayed, opts...) })
		if err == nil && !network.recovered.Load() {
			early.Add(1)
		}

		state := s.currentState(t)
		done := s.recordedActions(t)
		t.Logf("%s: %v, %v", tt.name, done, err)
		require.NoError(t, err)
		require.Equal(t, tt.ends, state)
		require.NotEmpty(t, done)
	})
}

// A BMC should drop a datagram whose sequence number it has already seen (IPMI v2.0 §6.12.11), but
// neither ipmi_sim nor go-ipmi's server does. The client can only guarantee that it sends each
// datagram once.
func TestRepeatedCommand(t *testing.T) {
	logDuration(t)
	tests := map[string]func() (bmc string, done func() int){
		"ipmi_sim": func() (string, func() int) {
			s := startSimulator(t)
			return s.Host, func() int { return countEqual(s.recordedActions(t), "reset 1") }
		},
		"go-ipmi's server": func() (string, func() int) {
			f := startFakeBMC(t, power.On)
			return f.srv.Addr(), func() int { return len(f.machine.RecordedActions()) }
		},
	}
	for name, start := range tests {
		t.Run(name, func(t *testing.T) {
			bmc, done := start()
			sent := map[[2]uint32]int{} // by session and sequence number
			var mu sync.Mutex
			relay, err := ipmirelay.New(bmc, func(p ipmirelay.Packet) ipmirelay.Verdict {
				if !p.ToBMC || p.Session == 0 {
					return ipmirelay.Verdict{}
				}
				mu.Lock()
				defer mu.Unlock()
				sent[[2]uint32{p.Session, p.Seq}]++
				return ipmirelay.Verdict{Duplicates: 1}
			})
			require.NoError(t, err)
			defer relay.Close()

			ctl := ipmi.New(ipmi.Config{Credentials: newCredential(bmcUser, bmcPassword)})
			require.NoError(t, ctl.Do(testContext(t), power.BMC{Name: bmcName, Host: relay.Addr()}, power.ActionReset))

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

// A duplicate during session setup can break the session: the BMC responds to a second RAKP
// message 1 with a new random number, and then reports a wrong password or user. The client must
// not blame the credential. This test also duplicates the datagrams of the retry.
func TestRepeatedSetup(t *testing.T) {
	logDuration(t)
	sim, fake := startSimulator(t), startFakeBMC(t, power.On)
	bmcs := map[string]struct {
		host  string
		state power.State
	}{
		"ipmi_sim":         {sim.Host, power.Off},
		"go-ipmi's server": {fake.srv.Addr(), power.On},
	}
	allowedKinds := map[byte][]lifecycle.Kind{ // "" means success
		openSession: {""},
		rakp1:       {"", lifecycle.Unavailable},
		rakp3:       {"", lifecycle.Unavailable},
	}

	for name, bmc := range bmcs {
		for message, kinds := range allowedKinds {
			t.Run(fmt.Sprintf("%s, message %#x", name, message), func(t *testing.T) {
				relay, err := ipmirelay.New(bmc.host, func(p ipmirelay.Packet) ipmirelay.Verdict {
					if p.ToBMC && p.Type == message {
						return ipmirelay.Verdict{Duplicates: 1}
					}
					return ipmirelay.Verdict{}
				})
				require.NoError(t, err)
				defer relay.Close()

				ctl := ipmi.New(ipmi.Config{Credentials: newCredential(bmcUser, bmcPassword), CipherSuites: []int{3}})
				state, err := ctl.State(testContext(t), power.BMC{Name: bmcName, Host: relay.Addr()})

				t.Logf("%q, %v", state, err)
				require.Contains(t, kinds, lifecycle.KindOf(err), "%v", err)
				if err == nil {
					require.Equal(t, bmc.state, state)
				}
			})
		}
	}
}

// Over a lossy network, ipmitool either fails or gets the right result from the fake BMC, and an
// action happens at most once. Its retries are disabled, because it gives them new sequence
// numbers, so any BMC would execute them again.
func TestBadNetworkFromIPMITool(t *testing.T) {
	level.SkipUnlessFull(t, "waits for retransmissions in real time")

	tool := findProgram(t, "ipmitool", "ipmitool")
	runForEachSeed(t, func(t *testing.T, seed uint64) {
		network := newBadNetwork(t, seed)
		for _, action := range []power.Action{power.ActionCycle, power.ActionReset} {
			f := startFakeBMC(t, power.On)
			ipmitool := func(word string) (output string, err error) {
				network.reach(t, f.srv.Addr(), func(relayed power.BMC) {
					host, port, _ := strings.Cut(relayed.Host, ":")
					var out []byte
					out, err = exec.CommandContext(testContext(t), tool, "-I", "lanplus", "-H", host, "-p", port,
						"-U", bmcUser, "-P", bmcPassword, "-C", "17", "-N", "1", "-R", "1", "power", word).Output()
					output = strings.TrimSpace(string(out))
				})
				return output, err
			}

			if output, err := ipmitool("status"); err == nil && output != "" {
				require.Equal(t, "Chassis Power is on", output)
			}

			_, err := ipmitool(string(action))
			require.NoError(t, f.srv.Close()) // waits for a command that is being executed
			done := f.machine.RecordedActions()
			t.Logf("%s: %v, %v", action, done, err)
			if err == nil {
				require.Equal(t, []power.Action{action}, done)
			} else {
				require.LessOrEqual(t, len(done), 1)
			}
		}
	})
}
