package ipmi_test

import (
	"context"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/fakebmc"
	"github.com/ncnkit/lifecycle/internal/test/ipmirelay"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/ipmi"
	"github.com/ncnkit/lifecycle/power/powertest"
)

func TestMain(m *testing.M) {
	code := m.Run()
	if err := goleak.Find(); err != nil && code == 0 {
		fmt.Fprintln(os.Stderr, err)
		code = 1
	}
	os.Exit(code)
}

const (
	name       = "x3000c0s7b0"
	user       = "root"
	password   = "canary-initial0"
	bmcAddr    = "127.0.0.1:623" // of the fixture's BMC in its network
	silentAddr = "192.0.2.1:623"
)

// countingCredentials counts its lookups.
type countingCredentials struct {
	mu      sync.Mutex
	asked   int
	respond func(n int) (lifecycle.Credential, error)
}

func (c *countingCredentials) Credential(_ context.Context, what string) (lifecycle.Credential, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.asked++
	if what != "bmc/"+name {
		return lifecycle.Credential{}, lifecycle.NotFound.Errorf("no %s", what)
	}
	if c.respond != nil {
		return c.respond(c.asked)
	}
	return lifecycle.Credential{Username: user, Password: lifecycle.NewSecret(password)}, nil
}

// bmcFixture is a fake BMC, its recorded events, and a Controller for it. Make the fixture outside
// of testing/synctest, and use the Controller inside.
type bmcFixture struct {
	srv     *fakebmc.Server
	machine *powertest.Machine
	vault   *countingCredentials
	net     *network
	ctl     power.Controller
	bmc     power.BMC

	mu   sync.Mutex
	seen []fakebmc.Event
}

func newBMCFixture(t *testing.T, m *powertest.Machine, cfg ipmi.Config, change ...func(*fakebmc.Config)) *bmcFixture {
	t.Helper()
	r := &bmcFixture{machine: m, vault: &countingCredentials{}}
	conf := fakebmc.Config{
		BMC: power.BMC{Name: name}, Backend: m, Username: user, Password: lifecycle.NewSecret(password),
		OnEvent: func(e fakebmc.Event) {
			r.mu.Lock()
			defer r.mu.Unlock()
			r.seen = append(r.seen, e)
		},
	}
	for _, f := range change {
		f(&conf)
	}
	r.srv = startBMC(t, conf)
	r.net = &network{t: t, bmcs: map[string]*fakebmc.Server{bmcAddr: r.srv}}
	if cfg.Credentials == nil {
		cfg.Credentials = r.vault
	}
	r.ctl = ipmi.NewWithDial(cfg, r.net.dial)
	r.bmc = power.BMC{Name: name, Host: bmcAddr}
	return r
}

func startBMC(t *testing.T, conf fakebmc.Config) *fakebmc.Server {
	t.Helper()
	srv, err := fakebmc.Serve(conf)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, srv.Close()) })
	return srv
}

// eventsOfKind returns what the BMC saw, of these kinds.
func (f *bmcFixture) eventsOfKind(kinds ...fakebmc.EventType) []fakebmc.Event {
	f.mu.Lock()
	defer f.mu.Unlock()
	var out []fakebmc.Event
	for _, e := range f.seen {
		for _, k := range kinds {
			if e.Type == k {
				out = append(out, e)
			}
		}
	}
	return out
}

func TestConformance(t *testing.T) {
	for _, suite := range []int{17, 3} {
		t.Run(fmt.Sprint("suite ", suite), func(t *testing.T) {
			const uuid = "4c4c4544-004a-3510-8052-b4c04f4e3332"
			r := newBMCFixture(t, &powertest.Machine{UUID: uuid, Delay: 20 * time.Millisecond},
				ipmi.Config{CipherSuites: []int{suite}})
			synctest.Test(t, func(t *testing.T) {
				powertest.Run(t, powertest.Harness{
					Controller: r.ctl, BMC: r.bmc, UUID: uuid, PollInterval: time.Millisecond,
					UnreachableBMC: power.BMC{Name: name, Host: silentAddr},
				})
				opened, closed := r.eventsOfKind(fakebmc.SessionOpened), r.eventsOfKind(fakebmc.SessionClosed)
				require.Len(t, closed, len(opened), "every session is closed")
				require.Zero(t, r.srv.SessionCount())
				for _, e := range opened {
					require.Equal(t, fakebmc.Event{
						BMC: power.BMC{Name: name}, Type: fakebmc.SessionOpened, User: user, Suite: suite,
					}, e)
				}
				require.Equal(t, 2, r.vault.asked, "once for each of two addresses, as long as it is accepted")
			})
		})
	}
}

// A command whose response is lost is executed once; the library's default would execute it twice.
// The second packet of the session is the command; the first sets the privilege level.
func TestLostResponse(t *testing.T) {
	for _, tt := range []struct {
		action  power.Action
		initial power.State
	}{
		{power.ActionCycle, power.On}, {power.ActionReset, power.On}, {power.ActionOff, power.On},
		{power.ActionOn, power.Off},
	} {
		t.Run(string(tt.action), func(t *testing.T) {
			r := newBMCFixture(t, &powertest.Machine{Initial: tt.initial}, ipmi.Config{Timeout: 2 * time.Second})
			var sent atomic.Int32
			r.net.rule = func(p ipmirelay.Packet) ipmirelay.Verdict {
				if p.ToBMC && p.Session != 0 && p.Seq == 2 {
					sent.Add(1)
				}
				return ipmirelay.Verdict{Drop: !p.ToBMC && p.Session != 0 && p.Seq == 2}
			}
			synctest.Test(t, func(t *testing.T) {
				start := time.Now()
				err := r.ctl.Do(t.Context(), r.bmc, tt.action)
				require.Equal(t, lifecycle.Unknown, lifecycle.KindOf(err), "%v", err)
				require.Equal(t, 2*time.Second, time.Since(start))
				require.ErrorContains(t, err, "check the machine before retrying")
				require.Equal(t, []power.Action{tt.action}, r.machine.RecordedActions())
				require.EqualValues(t, 1, sent.Load())
				require.Zero(t, r.srv.SessionCount(), "closed all the same")
			})
		})
	}
}

// When the response is lost, the functions of package power check the machine's state.
func TestLostResponseIsResolved(t *testing.T) {
	r := newBMCFixture(t, &powertest.Machine{Initial: power.On}, ipmi.Config{})
	var lost atomic.Bool
	r.net.rule = func(p ipmirelay.Packet) ipmirelay.Verdict {
		isFirstAfterCommand := !p.ToBMC && len(r.machine.RecordedActions()) > 0 && lost.CompareAndSwap(false, true)
		return ipmirelay.Verdict{Drop: isFirstAfterCommand}
	}
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		require.NoError(t, power.TurnOff(t.Context(), r.ctl, r.bmc))
		require.Equal(t, (10+1+10)*time.Second, time.Since(start), "timeout, polling interval, settle time")
		require.Equal(t, []power.Action{power.ActionOff}, r.machine.RecordedActions())
	})
}

// A lost command is Unknown, because the client cannot tell it from a lost response.
func TestLostCommand(t *testing.T) {
	r := newBMCFixture(t, &powertest.Machine{Initial: power.On}, ipmi.Config{Timeout: time.Second})
	r.net.rule = func(p ipmirelay.Packet) ipmirelay.Verdict {
		return ipmirelay.Verdict{Drop: p.ToBMC && p.Session != 0 && p.Seq == 2}
	}
	synctest.Test(t, func(t *testing.T) {
		require.ErrorIs(t, r.ctl.Do(t.Context(), r.bmc, power.ActionCycle), lifecycle.Unknown)
		require.Empty(t, r.machine.RecordedActions())
	})
}

// A lost query is retried.
func TestLostQueryIsRetried(t *testing.T) {
	r := newBMCFixture(t, &powertest.Machine{Initial: power.On}, ipmi.Config{})
	r.net.rule = func(p ipmirelay.Packet) ipmirelay.Verdict {
		return ipmirelay.Verdict{Drop: p.ToBMC && p.Session != 0 && p.Seq == 2}
	}
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		state, err := r.ctl.State(t.Context(), r.bmc)
		require.NoError(t, err)
		require.Equal(t, power.On, state)
		require.Equal(t, time.Second, time.Since(start))
		require.Len(t, r.eventsOfKind(fakebmc.SessionOpened), 1)
	})
}

// Late and duplicate responses are ignored.
func TestLateAndRepeated(t *testing.T) {
	t.Run("late in session setup", func(t *testing.T) {
		r := newBMCFixture(t, &powertest.Machine{Initial: power.On}, ipmi.Config{})
		r.net.rule = func(p ipmirelay.Packet) ipmirelay.Verdict {
			if !p.ToBMC && p.Client == 1 && p.Type == 0x13 {
				return ipmirelay.Verdict{Delay: 1100 * time.Millisecond}
			}
			return ipmirelay.Verdict{}
		}
		synctest.Test(t, func(t *testing.T) {
			state, err := r.ctl.State(t.Context(), r.bmc)
			require.NoError(t, err)
			require.Equal(t, power.On, state)
		})
	})
	t.Run("late in the session", func(t *testing.T) {
		r := newBMCFixture(t, &powertest.Machine{Initial: power.On}, ipmi.Config{})
		r.net.rule = func(p ipmirelay.Packet) ipmirelay.Verdict {
			if !p.ToBMC && p.Session != 0 && p.Seq == 2 {
				return ipmirelay.Verdict{Delay: 1100 * time.Millisecond}
			}
			if !p.ToBMC && p.Session != 0 && p.Seq == 3 { // the late response arrives during the retry
				return ipmirelay.Verdict{Delay: 200 * time.Millisecond}
			}
			return ipmirelay.Verdict{}
		}
		synctest.Test(t, func(t *testing.T) {
			state, err := r.ctl.State(t.Context(), r.bmc)
			require.NoError(t, err)
			require.Equal(t, power.On, state)
		})
	})
	t.Run("everything from the BMC twice", func(t *testing.T) {
		r := newBMCFixture(t, &powertest.Machine{Initial: power.On}, ipmi.Config{})
		r.net.rule = func(p ipmirelay.Packet) ipmirelay.Verdict {
			if p.ToBMC {
				return ipmirelay.Verdict{}
			}
			return ipmirelay.Verdict{Duplicates: 1}
		}
		synctest.Test(t, func(t *testing.T) {
			for range 5 {
				state, err := r.ctl.State(t.Context(), r.bmc)
				require.NoError(t, err)
				require.Equal(t, power.On, state)
			}
		})
	})
}

// Forged responses without a valid signature are ignored.
func TestForgedResponse(t *testing.T) {
	r := newBMCFixture(t, &powertest.Machine{Initial: power.On}, ipmi.Config{})
	r.net.forge = func(request ipmirelay.Packet) (forged [][]byte) {
		if request.Session != 0 {
			for seq := range byte(16) {
				forged = append(forged, forgedStatusPackets(seq)...)
			}
		}
		return forged
	}
	synctest.Test(t, func(t *testing.T) {
		state, err := r.ctl.State(t.Context(), r.bmc)
		require.NoError(t, err)
		require.Equal(t, power.On, state, "the forged responses say off")
	})
}

// forgedStatusPackets are responses to Get Chassis Status that say "off": in the format of IPMI
// v1.5, in a session without encryption, and garbage that would be decrypted to anything.
func forgedStatusPackets(seq byte) [][]byte {
	sum := func(b ...byte) (s byte) {
		for _, c := range b {
			s -= c
		}
		return s
	}
	msg := []byte{0x81, 0x04, sum(0x81, 0x04), 0x20, seq << 2, 0x01, 0x00, 0x00, 0x00, 0x00}
	msg = append(msg, sum(msg[3:]...))
	v15 := append([]byte{6, 0, 0xff, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, byte(len(msg))}, msg...)
	head := func(t byte, size int) []byte {
		return []byte{6, 0, 0xff, 7, 6, t, 0xa3, 0xa2, 0xa1, 0xa0, seq, 0, 0, 0, byte(size), 0}
	}
	plain := append(head(0x00, len(msg)), msg...)
	garbage := append(head(0xc0, 32), make([]byte, 32)...)
	garbage = append(garbage, 0xff, 0xff, 2, 7)
	garbage = append(garbage, make([]byte, 16)...)
	short := append(head(0xc0, 3), 1, 2, 3)
	return [][]byte{v15, plain, garbage, short}
}

func TestSilentBMC(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		silent := &network{t: t}
		bmc := power.BMC{Name: name, Host: silentAddr}
		cfg := ipmi.Config{Credentials: &countingCredentials{}, Timeout: 1500 * time.Millisecond}
		start := time.Now()
		err := ipmi.NewWithDial(cfg, silent.dial).Do(t.Context(), bmc, power.ActionOff)
		require.ErrorIs(t, err, lifecycle.Unavailable)
		require.NotErrorIs(t, err, lifecycle.Unknown, "nothing was sent")
		require.Equal(t, cfg.Timeout, time.Since(start))

		ctl := ipmi.NewWithDial(ipmi.Config{Credentials: &countingCredentials{}}, silent.dial)
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		start = time.Now()
		_, err = ctl.State(ctx, bmc)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, 200*time.Millisecond, time.Since(start))

		start = time.Now()
		_, err = ctl.State(t.Context(), bmc)
		require.ErrorIs(t, err, lifecycle.Unavailable)
		require.Equal(t, (1+2+4)*time.Second, time.Since(start), "three attempts")
	})
}

// When the host refuses the datagrams, the Controller does not wait for a response.
func TestClosedPort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dial := func(context.Context, string, string) (net.Conn, error) {
			near, far := net.Pipe()
			go func() {
				_, _ = far.Read(make([]byte, 1024))
				_ = far.Close()
			}()
			return near, nil
		}
		ctl := ipmi.NewWithDial(ipmi.Config{Credentials: &countingCredentials{}}, dial)
		start := time.Now()
		_, err := ctl.State(t.Context(), power.BMC{Name: name, Host: bmcAddr})
		require.ErrorIs(t, err, lifecycle.Unavailable)
		require.Zero(t, time.Since(start))
	})
}

// The caller's context ends an operation on a BMC that hangs.
func TestHangingBMC(t *testing.T) {
	r := newBMCFixture(t, &powertest.Machine{Initial: power.On}, ipmi.Config{})
	r.net.rule = func(p ipmirelay.Packet) ipmirelay.Verdict {
		return ipmirelay.Verdict{Drop: !p.ToBMC && p.Session != 0 && p.Seq >= 2}
	}
	synctest.Test(t, func(t *testing.T) {
		const untilCancel, untilClosed = 300 * time.Millisecond, 800 * time.Millisecond
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(untilCancel, cancel)
		start := time.Now()
		err := r.ctl.Do(ctx, r.bmc, power.ActionOff)
		require.Equal(t, lifecycle.Unknown, lifecycle.KindOf(err), "it was sent: %v", err)
		require.Equal(t, untilClosed, time.Since(start), "closing has 500 ms")

		ctx, cancel = context.WithCancel(t.Context())
		time.AfterFunc(untilCancel, cancel)
		start = time.Now()
		_, err = r.ctl.State(ctx, r.bmc)
		require.Equal(t, lifecycle.Canceled, lifecycle.KindOf(err), "%v", err)
		require.Equal(t, untilClosed, time.Since(start))
		require.Zero(t, r.srv.SessionCount())
	})
}

func TestPassword(t *testing.T) {
	for _, tt := range []struct {
		name     string
		response []lifecycle.Credential // one by one; the last stays
		asked    int
		opens    int
		kind     lifecycle.Kind
	}{
		{"right", []lifecycle.Credential{{Username: user, Password: lifecycle.NewSecret(password)}}, 1, 2, ""},
		{
			"wrong", []lifecycle.Credential{{Username: user, Password: lifecycle.NewSecret("canary-wrong")}}, 2, 0,
			lifecycle.Unauthenticated,
		},
		{
			"unknown user", []lifecycle.Credential{{Username: "nobody", Password: lifecycle.NewSecret(password)}}, 2, 0,
			lifecycle.Unauthenticated,
		},
		{"empty", []lifecycle.Credential{{Username: user}}, 2, 0, lifecycle.Unauthenticated},
		{
			"too long", []lifecycle.Credential{
				{Username: user, Password: lifecycle.NewSecret("canary-" + strings.Repeat("x", 14))},
			}, 2, 0, lifecycle.Invalid,
		},
		{"long user name", []lifecycle.Credential{{Username: strings.Repeat("u", 17)}}, 2, 0, lifecycle.Invalid},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var setups atomic.Int32
			r := newBMCFixture(t, &powertest.Machine{}, ipmi.Config{})
			r.net.rule = func(p ipmirelay.Packet) ipmirelay.Verdict {
				if p.ToBMC && p.Type == 0x10 {
					setups.Add(1)
				}
				return ipmirelay.Verdict{}
			}
			r.vault.respond = func(n int) (lifecycle.Credential, error) {
				return tt.response[min(n, len(tt.response))-1], nil
			}
			synctest.Test(t, func(t *testing.T) {
				for range 2 {
					_, err := r.ctl.State(t.Context(), r.bmc)
					require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
					if err != nil {
						require.NotContains(t, fmt.Sprintf("%+v %#v", err, err), "canary")
					}
				}
				require.Equal(t, tt.asked, r.vault.asked)
				require.Len(t, r.eventsOfKind(fakebmc.SessionOpened), tt.opens)
				if tt.kind == lifecycle.Unauthenticated {
					require.EqualValues(t, 2, setups.Load(),
						"one refusal for each operation: more may lock the user out")
				}
			})
		})
	}
}

// After the BMC's password has changed, the Controller looks up the new one.
func TestPasswordRotates(t *testing.T) {
	r := newBMCFixture(t, &powertest.Machine{}, ipmi.Config{})
	rotate := r.prepareRotation(t, "canary-rotated")
	synctest.Test(t, func(t *testing.T) {
		_, err := r.ctl.State(t.Context(), r.bmc)
		require.NoError(t, err)
		rotate()
		_, err = r.ctl.State(t.Context(), r.bmc)
		require.NoError(t, err)
		require.Equal(t, 2, r.vault.asked)
	})
}

func TestSessionSlots(t *testing.T) {
	r := newBMCFixture(t, &powertest.Machine{Initial: power.On}, ipmi.Config{},
		func(c *fakebmc.Config) { c.Sessions = 1 })
	// Somebody else's session: its end is lost, so that it keeps the slot.
	other := ipmi.NewWithDial(ipmi.Config{Credentials: r.vault}, r.net.dial)
	r.net.rule = func(p ipmirelay.Packet) ipmirelay.Verdict {
		return ipmirelay.Verdict{Drop: p.ToBMC && p.Session != 0 && p.Seq == 3}
	}
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		_, err := other.State(t.Context(), r.bmc)
		require.NoError(t, err, "what went well does not fail because the session could not be closed")
		require.Equal(t, 500*time.Millisecond, time.Since(start), "closing has 500 ms, not the 10 s of the operation")
		require.Equal(t, 1, r.srv.SessionCount())

		err = r.ctl.Do(t.Context(), r.bmc, power.ActionOff)
		require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "%v", err)
		require.ErrorContains(t, err, "another session holds it")
		require.ErrorContains(t, err, "60 s")
		require.Empty(t, r.machine.RecordedActions())
	})
}

// A BMC that refuses the session says why with a number. Some (ipmi_sim) send nothing but the
// number.
func TestSessionRefused(t *testing.T) {
	for status, want := range map[byte]struct {
		kind lifecycle.Kind
		says string
	}{
		0x01: {lifecycle.Unavailable, "another session holds it"},
		0x02: {lifecycle.Unavailable, "another session holds it"},
		0x0b: {lifecycle.Unavailable, "another session holds it"},
		0x04: {lifecycle.Invalid, "refuses cipher suite"},
		0x11: {lifecycle.Invalid, "refuses cipher suite"},
		0x09: {lifecycle.Denied, "choose a lower Config.Privilege"},
		0x0a: {lifecycle.Denied, "choose a lower Config.Privilege"},
		0x0d: {lifecycle.Unauthenticated, "check the credential bmc/" + name},
		0x0f: {lifecycle.Unauthenticated, "check the credential bmc/" + name},
	} {
		t.Run(fmt.Sprintf("%#02x", status), func(t *testing.T) {
			r := newBMCFixture(t, &powertest.Machine{}, ipmi.Config{})
			r.refuseSessions(status)
			synctest.Test(t, func(t *testing.T) {
				err := r.ctl.Do(t.Context(), r.bmc, power.ActionOn)
				require.Equal(t, want.kind, lifecycle.KindOf(err), "%v", err)
				require.ErrorContains(t, err, want.says)
				require.ErrorContains(t, err, fmt.Sprintf("RMCP+ status %#02x", status))
				require.Empty(t, r.machine.RecordedActions())
			})
		})
	}
}

// refuseSessions makes the network respond to each request for a session, with two bytes.
func (f *bmcFixture) refuseSessions(status byte) {
	f.net.rule = func(p ipmirelay.Packet) ipmirelay.Verdict { return ipmirelay.Verdict{Drop: p.Type == openSession} }
	f.net.forge = func(request ipmirelay.Packet) [][]byte {
		if request.Type != openSession {
			return nil
		}
		return [][]byte{{6, 0, 0xff, 7, 6, 0x11, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, status}}
	}
}

// Operations on one BMC run one after the other: eight goroutines share one session slot.
func TestConcurrent(t *testing.T) {
	r := newBMCFixture(t, &powertest.Machine{Initial: power.On}, ipmi.Config{},
		func(c *fakebmc.Config) { c.Sessions = 1 })
	synctest.Test(t, func(t *testing.T) {
		var wg sync.WaitGroup
		errs := make(chan error, 160)
		for range 8 {
			wg.Go(func() {
				for range 20 {
					_, err := r.ctl.State(t.Context(), r.bmc)
					errs <- err
				}
			})
		}
		wg.Wait()
		close(errs)
		for err := range errs {
			require.NoError(t, err)
		}
		require.Len(t, r.eventsOfKind(fakebmc.StatusRead), 160)
	})
}

// An operation that waits for its turn waits no longer than its context.
func TestQueuedOperationHonorsContext(t *testing.T) {
	r := newBMCFixture(t, &powertest.Machine{}, ipmi.Config{})
	r.net.rule = func(ipmirelay.Packet) ipmirelay.Verdict { return ipmirelay.Verdict{Delay: 100 * time.Millisecond} }
	synctest.Test(t, func(t *testing.T) {
		first := make(chan error, 1)
		go func() {
			_, err := r.ctl.State(t.Context(), r.bmc)
			first <- err
		}()
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		start := time.Now()
		_, err := r.ctl.State(ctx, r.bmc)
		require.ErrorIs(t, err, lifecycle.Unavailable)
		require.ErrorContains(t, err, "another operation on this BMC")
		require.Equal(t, 50*time.Millisecond, time.Since(start))
		require.NoError(t, <-first)
	})
}

func TestCipherSuites(t *testing.T) {
	r := newBMCFixture(t, &powertest.Machine{}, ipmi.Config{}, func(c *fakebmc.Config) { c.Suites = []int{3} })
	var setups atomic.Int32
	r.net.rule = func(p ipmirelay.Packet) ipmirelay.Verdict {
		if p.ToBMC && p.Type == 0x10 {
			setups.Add(1)
		}
		return ipmirelay.Verdict{}
	}
	synctest.Test(t, func(t *testing.T) {
		for range 3 {
			_, err := r.ctl.State(t.Context(), r.bmc)
			require.NoError(t, err)
		}
		require.EqualValues(t, 4, setups.Load(), "17 refused once, then 3 remembered")

		only17 := ipmi.NewWithDial(ipmi.Config{Credentials: r.vault, CipherSuites: []int{17}}, r.net.dial)
		_, err := only17.State(t.Context(), r.bmc)
		require.ErrorIs(t, err, lifecycle.Invalid)
		require.ErrorContains(t, err, "cipher suite 17")
	})
}

func TestCompletionCodes(t *testing.T) {
	for kind, want := range map[lifecycle.Kind]struct {
		kind lifecycle.Kind
		code string
	}{
		lifecycle.Precondition: {lifecycle.Precondition, "0xd5"},
		lifecycle.Invalid:      {lifecycle.Invalid, "0xcc"},
		lifecycle.Denied:       {lifecycle.Denied, "0xd4"},
		lifecycle.Unavailable:  {lifecycle.Unavailable, "0xc0"},
		lifecycle.Internal:     {lifecycle.Unknown, "0xff"},
	} {
		t.Run(string(kind), func(t *testing.T) {
			m := &powertest.Machine{Hook: func(_ context.Context, c powertest.Call) (bool, error) {
				return false, kind.Errorf("no")
			}}
			r := newBMCFixture(t, m, ipmi.Config{})
			synctest.Test(t, func(t *testing.T) {
				err := r.ctl.Do(t.Context(), r.bmc, power.ActionOn)
				require.Equal(t, want.kind, lifecycle.KindOf(err), "%v", err)
				require.ErrorContains(t, err, want.code)
				require.Len(t, m.RecordedActions(), 1)
				_, err = r.ctl.BootOverride(t.Context(), r.bmc)
				require.ErrorContains(t, err, want.code)
				require.NotErrorIs(t, err, lifecycle.Unknown, "a question leaves nothing unknown")
			})
		})
	}
}

func TestPrivilege(t *testing.T) {
	r := newBMCFixture(t, &powertest.Machine{}, ipmi.Config{Privilege: ipmi.User})
	synctest.Test(t, func(t *testing.T) {
		_, err := r.ctl.State(t.Context(), r.bmc)
		require.NoError(t, err)
		err = r.ctl.Do(t.Context(), r.bmc, power.ActionOn)
		require.ErrorIs(t, err, lifecycle.Denied)
		require.Empty(t, r.machine.RecordedActions())
	})
}

// SetBoot stops the 60-second timer before it writes the flags.
func TestSetBootBytes(t *testing.T) {
	type written struct {
		Param int
		Data  []byte
	}
	before := []written{{3, []byte{0x08}}, {4, []byte{0x01, 0x01}}}
	for _, tt := range []struct {
		boot power.Boot
		want []byte
	}{
		{power.Boot{Device: power.PXE}, []byte{0x80, 0x04, 0, 0, 0}},
		{power.Boot{Device: power.PXE, EFI: true}, []byte{0xa0, 0x04, 0, 0, 0}},
		{power.Boot{Device: power.PXE, EFI: true, Persistent: true}, []byte{0xe0, 0x04, 0, 0, 0}},
		{power.Boot{Device: power.Disk, Persistent: true}, []byte{0xc0, 0x08, 0, 0, 0}},
		{power.Boot{Device: "cdrom", EFI: true}, []byte{0xa0, 0x14, 0, 0, 0}},
		{power.Boot{Device: power.DeviceNone}, []byte{0, 0, 0, 0, 0}},
	} {
		t.Run(tt.boot.String(), func(t *testing.T) {
			var timers atomic.Int32
			r := newBMCFixture(t, &powertest.Machine{}, ipmi.Config{}, func(c *fakebmc.Config) {
				c.AfterFunc = func(time.Duration, func()) func() bool {
					timers.Add(1)
					return func() bool { return true }
				}
			})
			synctest.Test(t, func(t *testing.T) {
				require.NoError(t, r.ctl.SetBoot(t.Context(), r.bmc, tt.boot))
				var got []written
				for _, e := range r.eventsOfKind(fakebmc.BootWritten) {
					require.Zero(t, e.Code)
					got = append(got, written{e.Param, e.Data})
				}
				want := append(append([]written(nil), before...), written{5, tt.want})
				if diff := cmp.Diff(want, got); diff != "" {
					t.Errorf("boot options (-want +got):\n%s", diff)
				}
				require.Zero(t, timers.Load(), "flags that would expire")
				kept, err := r.ctl.BootOverride(t.Context(), r.bmc)
				require.NoError(t, err)
				require.Equal(t, tt.boot, kept)
			})
		})
	}
}

// power.SetBoot notices that a BMC drops the UEFI bit.
func TestBootFlagsLost(t *testing.T) {
	m := &powertest.Machine{BootFilter: func(b power.Boot) power.Boot { b.EFI = false; return b }}
	r := newBMCFixture(t, m, ipmi.Config{})
	synctest.Test(t, func(t *testing.T) {
		err := power.SetBoot(t.Context(), r.ctl, r.bmc, power.Boot{Device: power.PXE, EFI: true})
		require.ErrorIs(t, err, lifecycle.Unavailable)
		require.ErrorContains(t, err, `still reports "pxe, legacy, next boot only" after 3 attempts`)
	})
}

// An ignored command is repeated, each time in a new session.
func TestIgnoredCommand(t *testing.T) {
	m := &powertest.Machine{
		Hook: func(_ context.Context, c powertest.Call) (bool, error) { return c.Op != powertest.Do || c.N > 2, nil },
	}
	r := newBMCFixture(t, m, ipmi.Config{})
	synctest.Test(t, func(t *testing.T) {
		require.NoError(t, power.TurnOn(t.Context(), r.ctl, r.bmc))
		require.Len(t, m.RecordedActions(), 3)
	})
}

func TestInvalid(t *testing.T) {
	good := &countingCredentials{}
	for what, tt := range map[string]struct {
		cfg  ipmi.Config
		host string
	}{
		"no credentials":   {ipmi.Config{}, "127.0.0.1"},
		"suite 0":          {ipmi.Config{Credentials: good, CipherSuites: []int{17, 0}}, "127.0.0.1"},
		"suite 8":          {ipmi.Config{Credentials: good, CipherSuites: []int{8}}, "127.0.0.1"},
		"privilege":        {ipmi.Config{Credentials: good, Privilege: "god"}, "127.0.0.1"},
		"long timeout":     {ipmi.Config{Credentials: good, Timeout: time.Minute}, "127.0.0.1"},
		"negative timeout": {ipmi.Config{Credentials: good, Timeout: -1}, "127.0.0.1"},
		"port":             {ipmi.Config{Credentials: good, Port: 70000}, "127.0.0.1"},
		"no host":          {ipmi.Config{Credentials: good}, ""},
		"shell":            {ipmi.Config{Credentials: good}, "bmc; reboot"},
		"port in host":     {ipmi.Config{Credentials: good}, "bmc:99999"},
		"port 0":           {ipmi.Config{Credentials: good}, "bmc:0"},
		"two ports":        {ipmi.Config{Credentials: good}, "bmc:1:2"},
		"URL":              {ipmi.Config{Credentials: good}, "http://bmc"},
	} {
		t.Run(what, func(t *testing.T) {
			ctl, bmc := ipmi.New(tt.cfg), power.BMC{Name: name, Host: tt.host}
			_, err := ctl.State(t.Context(), bmc)
			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorIs(t, ctl.Do(t.Context(), bmc, power.ActionOn), lifecycle.Invalid)
			require.ErrorIs(t, ctl.SetBoot(t.Context(), bmc, power.Boot{Device: power.PXE}), lifecycle.Invalid)
			_, err = ctl.BootOverride(t.Context(), bmc)
			require.ErrorIs(t, err, lifecycle.Invalid)
		})
	}
	require.Zero(t, good.asked, "nothing is asked for what cannot be used")
}

func TestUnknownCredential(t *testing.T) {
	ctl := ipmi.New(ipmi.Config{Credentials: &countingCredentials{}})
	_, err := ctl.State(t.Context(), power.BMC{Name: "x9", Host: "127.0.0.1:1"})
	require.ErrorIs(t, err, lifecycle.NotFound)
	require.ErrorContains(t, err, "bmc/x9")
	// Without a name the host is the name.
	_, err = ctl.State(t.Context(), power.BMC{Host: "127.0.0.1:1"})
	require.ErrorContains(t, err, "bmc/127.0.0.1:1")
}
