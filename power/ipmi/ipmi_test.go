package ipmi_test

import (
	"context"
	"fmt"
	"net"
	"slices"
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

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const (
	bmcName    = "x3000c0s7b0"
	user       = "root"
	password   = "canary-initial0"
	bmcAddr    = "127.0.0.1:623" // of the fixture's BMC in its network
	silentAddr = "192.0.2.1:623"
)

// Sequence numbers within a session. Packet 1 sets the privilege level.
const (
	commandSeq  = 2 // the operation's command or query
	followUpSeq = 3 // its retry, or Close Session
)

// countingCredentials counts its lookups.
type countingCredentials struct {
	mu      sync.Mutex
	lookups int
	respond func(n int) (lifecycle.Credential, error)
}

func (c *countingCredentials) Credential(_ context.Context, name string) (lifecycle.Credential, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lookups++
	if name != "bmc/"+bmcName {
		return lifecycle.Credential{}, lifecycle.NotFound.Errorf("no %s", name)
	}
	if c.respond != nil {
		return c.respond(c.lookups)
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
	f := &bmcFixture{machine: m, vault: &countingCredentials{}}
	conf := fakebmc.Config{
		BMC: power.BMC{Name: bmcName}, Backend: m, Username: user, Password: lifecycle.NewSecret(password),
		OnEvent: func(e fakebmc.Event) {
			f.mu.Lock()
			defer f.mu.Unlock()
			f.seen = append(f.seen, e)
		},
	}
	for _, apply := range change {
		apply(&conf)
	}

	f.srv = startBMC(t, conf)
	f.net = &network{t: t, bmcs: map[string]*fakebmc.Server{bmcAddr: f.srv}}

	if cfg.Credentials == nil {
		cfg.Credentials = f.vault
	}
	f.ctl = ipmi.NewWithDial(cfg, f.net.dial)
	f.bmc = power.BMC{Name: bmcName, Host: bmcAddr}
	return f
}

func startBMC(t *testing.T, conf fakebmc.Config) *fakebmc.Server {
	t.Helper()
	srv, err := fakebmc.Serve(conf)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, srv.Close()) })
	return srv
}

// eventsOfKind returns the BMC's events of these kinds.
func (f *bmcFixture) eventsOfKind(kinds ...fakebmc.EventType) []fakebmc.Event {
	f.mu.Lock()
	defer f.mu.Unlock()
	var out []fakebmc.Event
	for _, e := range f.seen {
		if slices.Contains(kinds, e.Type) {
			out = append(out, e)
		}
	}
	return out
}

// countSessionSetups installs a network rule that counts the requests to open a session.
func (f *bmcFixture) countSessionSetups() *atomic.Int32 {
	var setups atomic.Int32
	f.net.rule = func(p ipmirelay.Packet) ipmirelay.Verdict {
		if p.ToBMC && p.Type == openSession {
			setups.Add(1)
		}
		return ipmirelay.Verdict{}
	}
	return &setups
}

func TestConformance(t *testing.T) {
	for _, suite := range []int{17, 3} {
		t.Run(fmt.Sprint("suite ", suite), func(t *testing.T) {
			const uuid = "4c4c4544-004a-3510-8052-b4c04f4e3332"
			f := newBMCFixture(t, &powertest.Machine{UUID: uuid, Delay: 20 * time.Millisecond},
				ipmi.Config{CipherSuites: []int{suite}})

			synctest.Test(t, func(t *testing.T) {
				powertest.Run(t, powertest.Harness{
					Controller: f.ctl, BMC: f.bmc, UUID: uuid, PollInterval: time.Millisecond,
					UnreachableBMC: power.BMC{Name: bmcName, Host: silentAddr},
				})

				opened, closed := f.eventsOfKind(fakebmc.SessionOpened), f.eventsOfKind(fakebmc.SessionClosed)
				require.Len(t, closed, len(opened), "every session is closed")
				require.Zero(t, f.srv.SessionCount())
				for _, e := range opened {
					require.Equal(t, fakebmc.Event{
						BMC: power.BMC{Name: bmcName}, Type: fakebmc.SessionOpened, User: user, Suite: suite,
					}, e)
				}
				require.Equal(t, 2, f.vault.lookups, "once for each of two addresses, as long as it is accepted")
			})
		})
	}
}

// A command whose response is lost is executed once; the library's default would execute it twice.
func TestLostResponse(t *testing.T) {
	tests := []struct {
		action  power.Action
		initial power.State
	}{
		{power.ActionCycle, power.On}, {power.ActionReset, power.On}, {power.ActionOff, power.On},
		{power.ActionOn, power.Off},
	}
	for _, tt := range tests {
		t.Run(string(tt.action), func(t *testing.T) {
			f := newBMCFixture(t, &powertest.Machine{Initial: tt.initial}, ipmi.Config{Timeout: 2 * time.Second})
			var sent atomic.Int32
			f.net.rule = func(p ipmirelay.Packet) ipmirelay.Verdict {
				if p.ToBMC && p.Session != 0 && p.Seq == commandSeq {
					sent.Add(1)
				}
				return ipmirelay.Verdict{Drop: !p.ToBMC && p.Session != 0 && p.Seq == commandSeq}
			}

			synctest.Test(t, func(t *testing.T) {
				start := time.Now()
				err := f.ctl.Do(t.Context(), f.bmc, tt.action)

				require.Equal(t, lifecycle.Unknown, lifecycle.KindOf(err), "%v", err)
				require.Equal(t, 2*time.Second, time.Since(start))
				require.ErrorContains(t, err, "check the machine before retrying")
				require.Equal(t, []power.Action{tt.action}, f.machine.RecordedActions())
				require.EqualValues(t, 1, sent.Load())
				require.Zero(t, f.srv.SessionCount(), "the session is closed anyway")
			})
		})
	}
}

// When the response is lost, the functions of package power check the machine's state.
func TestLostResponseIsResolved(t *testing.T) {
	f := newBMCFixture(t, &powertest.Machine{Initial: power.On}, ipmi.Config{})
	var lost atomic.Bool
	f.net.rule = func(p ipmirelay.Packet) ipmirelay.Verdict {
		isFirstAfterCommand := !p.ToBMC && len(f.machine.RecordedActions()) > 0 && lost.CompareAndSwap(false, true)
		return ipmirelay.Verdict{Drop: isFirstAfterCommand}
	}

	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		require.NoError(t, power.TurnOff(t.Context(), f.ctl, f.bmc))

		require.Equal(t, (10+1+10)*time.Second, time.Since(start), "timeout, polling interval, settle time")
		require.Equal(t, []power.Action{power.ActionOff}, f.machine.RecordedActions())
	})
}

// A lost command is Unknown, because the client cannot tell it from a lost response.
func TestLostCommand(t *testing.T) {
	f := newBMCFixture(t, &powertest.Machine{Initial: power.On}, ipmi.Config{Timeout: time.Second})
	f.net.rule = func(p ipmirelay.Packet) ipmirelay.Verdict {
		return ipmirelay.Verdict{Drop: p.ToBMC && p.Session != 0 && p.Seq == commandSeq}
	}

	synctest.Test(t, func(t *testing.T) {
		require.ErrorIs(t, f.ctl.Do(t.Context(), f.bmc, power.ActionCycle), lifecycle.Unknown)
		require.Empty(t, f.machine.RecordedActions())
	})
}

// A lost query is retried.
func TestLostQueryIsRetried(t *testing.T) {
	f := newBMCFixture(t, &powertest.Machine{Initial: power.On}, ipmi.Config{})
	f.net.rule = func(p ipmirelay.Packet) ipmirelay.Verdict {
		return ipmirelay.Verdict{Drop: p.ToBMC && p.Session != 0 && p.Seq == commandSeq}
	}

	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		state, err := f.ctl.State(t.Context(), f.bmc)

		require.NoError(t, err)
		require.Equal(t, power.On, state)
		require.Equal(t, time.Second, time.Since(start))
		require.Len(t, f.eventsOfKind(fakebmc.SessionOpened), 1)
	})
}

// Late and duplicate responses are ignored.
func TestLateAndRepeated(t *testing.T) {
	t.Run("late in session setup", func(t *testing.T) {
		f := newBMCFixture(t, &powertest.Machine{Initial: power.On}, ipmi.Config{})
		f.net.rule = func(p ipmirelay.Packet) ipmirelay.Verdict {
			if !p.ToBMC && p.Client == 1 && p.Type == rakp2 {
				return ipmirelay.Verdict{Delay: 1100 * time.Millisecond}
			}
			return ipmirelay.Verdict{}
		}

		synctest.Test(t, func(t *testing.T) {
			state, err := f.ctl.State(t.Context(), f.bmc)

			require.NoError(t, err)
			require.Equal(t, power.On, state)
		})
	})

	t.Run("late in the session", func(t *testing.T) {
		f := newBMCFixture(t, &powertest.Machine{Initial: power.On}, ipmi.Config{})
		f.net.rule = func(p ipmirelay.Packet) ipmirelay.Verdict {
			if !p.ToBMC && p.Session != 0 && p.Seq == commandSeq {
				return ipmirelay.Verdict{Delay: 1100 * time.Millisecond}
			}
			if !p.ToBMC && p.Session != 0 && p.Seq == followUpSeq { // the late response arrives during the retry
				return ipmirelay.Verdict{Delay: 200 * time.Millisecond}
			}
			return ipmirelay.Verdict{}
		}

		synctest.Test(t, func(t *testing.T) {
			state, err := f.ctl.State(t.Context(), f.bmc)

			require.NoError(t, err)
			require.Equal(t, power.On, state)
		})
	})

	t.Run("everything from the BMC twice", func(t *testing.T) {
		f := newBMCFixture(t, &powertest.Machine{Initial: power.On}, ipmi.Config{})
		f.net.rule = func(p ipmirelay.Packet) ipmirelay.Verdict {
			if p.ToBMC {
				return ipmirelay.Verdict{}
			}
			return ipmirelay.Verdict{Duplicates: 1}
		}

		synctest.Test(t, func(t *testing.T) {
			for range 5 {
				state, err := f.ctl.State(t.Context(), f.bmc)
				require.NoError(t, err)
				require.Equal(t, power.On, state)
			}
		})
	})
}

// Forged responses without a valid signature are ignored.
func TestForgedResponse(t *testing.T) {
	f := newBMCFixture(t, &powertest.Machine{Initial: power.On}, ipmi.Config{})
	f.net.forge = func(request ipmirelay.Packet) (forged [][]byte) {
		if request.Session != 0 {
			for seq := range byte(16) {
				forged = append(forged, forgedStatusPackets(seq)...)
			}
		}
		return forged
	}

	synctest.Test(t, func(t *testing.T) {
		state, err := f.ctl.State(t.Context(), f.bmc)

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
		bmc := power.BMC{Name: bmcName, Host: silentAddr}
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

		_, err := ctl.State(t.Context(), power.BMC{Name: bmcName, Host: bmcAddr})

		require.ErrorIs(t, err, lifecycle.Unavailable)
		require.Zero(t, time.Since(start))
	})
}

// The caller's context ends an operation on a BMC that hangs.
func TestHangingBMC(t *testing.T) {
	f := newBMCFixture(t, &powertest.Machine{Initial: power.On}, ipmi.Config{})
	f.net.rule = func(p ipmirelay.Packet) ipmirelay.Verdict {
		return ipmirelay.Verdict{Drop: !p.ToBMC && p.Session != 0 && p.Seq >= commandSeq}
	}

	synctest.Test(t, func(t *testing.T) {
		const untilCancel, untilClosed = 300 * time.Millisecond, 800 * time.Millisecond
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(untilCancel, cancel)
		start := time.Now()
		err := f.ctl.Do(ctx, f.bmc, power.ActionOff)
		require.Equal(t, lifecycle.Unknown, lifecycle.KindOf(err), "it was sent: %v", err)
		require.Equal(t, untilClosed, time.Since(start), "closing has 500 ms")

		ctx, cancel = context.WithCancel(t.Context())
		time.AfterFunc(untilCancel, cancel)
		start = time.Now()
		_, err = f.ctl.State(ctx, f.bmc)
		require.Equal(t, lifecycle.Canceled, lifecycle.KindOf(err), "%v", err)
		require.Equal(t, untilClosed, time.Since(start))
		require.Zero(t, f.srv.SessionCount())
	})
}

func TestPassword(t *testing.T) {
	tests := []struct {
		name           string
		user, password string
		lookups        int // of the credential, in two operations
		opens          int // sessions
		kind           lifecycle.Kind
	}{
		{name: "right", user: user, password: password, lookups: 1, opens: 2},
		{name: "wrong", user: user, password: "canary-wrong", lookups: 2, kind: lifecycle.Unauthenticated},
		{name: "unknown user", user: "nobody", password: password, lookups: 2, kind: lifecycle.Unauthenticated},
		{name: "empty", user: user, lookups: 2, kind: lifecycle.Unauthenticated},
		{name: "too long", user: user, password: "canary-of-21-bytes-xx", lookups: 2, kind: lifecycle.Invalid},
		{name: "long user name", user: strings.Repeat("u", 17), lookups: 2, kind: lifecycle.Invalid},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			f := newBMCFixture(t, &powertest.Machine{}, ipmi.Config{})
			setups := f.countSessionSetups()
			f.vault.respond = func(int) (lifecycle.Credential, error) {
				return lifecycle.Credential{Username: tt.user, Password: lifecycle.NewSecret(tt.password)}, nil
			}

			synctest.Test(t, func(t *testing.T) {
				for range 2 {
					_, err := f.ctl.State(t.Context(), f.bmc)
					require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
					if err != nil {
						require.NotContains(t, fmt.Sprintf("%+v %#v", err, err), "canary")
					}
				}

				require.Equal(t, tt.lookups, f.vault.lookups)
				require.Len(t, f.eventsOfKind(fakebmc.SessionOpened), tt.opens)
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
	f := newBMCFixture(t, &powertest.Machine{}, ipmi.Config{})
	rotate := f.prepareRotation(t, "canary-rotated")

	synctest.Test(t, func(t *testing.T) {
		_, err := f.ctl.State(t.Context(), f.bmc)
		require.NoError(t, err)

		rotate()
		_, err = f.ctl.State(t.Context(), f.bmc)
		require.NoError(t, err)
		require.Equal(t, 2, f.vault.lookups)
	})
}

func TestSessionSlots(t *testing.T) {
	f := newBMCFixture(t, &powertest.Machine{Initial: power.On}, ipmi.Config{},
		func(c *fakebmc.Config) { c.Sessions = 1 })
	// Another client's Close Session is lost, so its session keeps the only slot.
	other := ipmi.NewWithDial(ipmi.Config{Credentials: f.vault}, f.net.dial)
	f.net.rule = func(p ipmirelay.Packet) ipmirelay.Verdict {
		return ipmirelay.Verdict{Drop: p.ToBMC && p.Session != 0 && p.Seq == followUpSeq}
	}

	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		_, err := other.State(t.Context(), f.bmc)
		require.NoError(t, err, "a failure to close the session does not fail the operation")
		require.Equal(t, 500*time.Millisecond, time.Since(start), "closing has 500 ms, not the 10 s of the operation")
		require.Equal(t, 1, f.srv.SessionCount())

		err = f.ctl.Do(t.Context(), f.bmc, power.ActionOff)
		require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "%v", err)
		require.ErrorContains(t, err, "another session holds it")
		require.ErrorContains(t, err, "60 s")
		require.Empty(t, f.machine.RecordedActions())
	})
}

// A BMC refuses a session with a status code. Some, such as ipmi_sim, send nothing but that code.
func TestSessionRefused(t *testing.T) {
	tests := map[byte]struct {
		kind    lifecycle.Kind
		message string
	}{
		0x01: {lifecycle.Unavailable, "another session holds it"},
		0x02: {lifecycle.Unavailable, "another session holds it"},
		0x0b: {lifecycle.Unavailable, "another session holds it"},
		0x04: {lifecycle.Invalid, "refuses cipher suite"},
		0x11: {lifecycle.Invalid, "refuses cipher suite"},
		0x09: {lifecycle.Denied, "choose a lower Config.Privilege"},
		0x0a: {lifecycle.Denied, "choose a lower Config.Privilege"},
		0x0d: {lifecycle.Unauthenticated, "check the credential bmc/" + bmcName},
		0x0f: {lifecycle.Unauthenticated, "check the credential bmc/" + bmcName},
	}
	for status, want := range tests {
		t.Run(fmt.Sprintf("%#02x", status), func(t *testing.T) {
			f := newBMCFixture(t, &powertest.Machine{}, ipmi.Config{})
			f.refuseSessions(status)

			synctest.Test(t, func(t *testing.T) {
				err := f.ctl.Do(t.Context(), f.bmc, power.ActionOn)

				require.Equal(t, want.kind, lifecycle.KindOf(err), "%v", err)
				require.ErrorContains(t, err, want.message)
				require.ErrorContains(t, err, fmt.Sprintf("RMCP+ status %#02x", status))
				require.Empty(t, f.machine.RecordedActions())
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
	const callers, readsEach = 8, 20
	f := newBMCFixture(t, &powertest.Machine{Initial: power.On}, ipmi.Config{},
		func(c *fakebmc.Config) { c.Sessions = 1 })

	synctest.Test(t, func(t *testing.T) {
		var wg sync.WaitGroup
		errs := make(chan error, callers*readsEach)
		for range callers {
			wg.Go(func() {
				for range readsEach {
					_, err := f.ctl.State(t.Context(), f.bmc)
					errs <- err
				}
			})
		}
		wg.Wait()
		close(errs)

		for err := range errs {
			require.NoError(t, err)
		}
		require.Len(t, f.eventsOfKind(fakebmc.StatusRead), callers*readsEach)
	})
}

// An operation that waits for its turn waits no longer than its context.
func TestQueuedOperationHonorsContext(t *testing.T) {
	f := newBMCFixture(t, &powertest.Machine{}, ipmi.Config{})
	f.net.rule = func(ipmirelay.Packet) ipmirelay.Verdict { return ipmirelay.Verdict{Delay: 100 * time.Millisecond} }
	synctest.Test(t, func(t *testing.T) {
		first := make(chan error, 1)
		go func() {
			_, err := f.ctl.State(t.Context(), f.bmc)
			first <- err
		}()
		synctest.Wait()

		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		start := time.Now()
		_, err := f.ctl.State(ctx, f.bmc)

		require.ErrorIs(t, err, lifecycle.Unavailable)
		require.ErrorContains(t, err, "another operation on this BMC")
		require.Equal(t, 50*time.Millisecond, time.Since(start))
		require.NoError(t, <-first)
	})
}

func TestCipherSuites(t *testing.T) {
	f := newBMCFixture(t, &powertest.Machine{}, ipmi.Config{}, func(c *fakebmc.Config) { c.Suites = []int{3} })
	setups := f.countSessionSetups()

	synctest.Test(t, func(t *testing.T) {
		for range 3 {
			_, err := f.ctl.State(t.Context(), f.bmc)
			require.NoError(t, err)
		}
		require.EqualValues(t, 4, setups.Load(), "17 refused once, then 3 remembered")

		only17 := ipmi.NewWithDial(ipmi.Config{Credentials: f.vault, CipherSuites: []int{17}}, f.net.dial)
		_, err := only17.State(t.Context(), f.bmc)
		require.ErrorIs(t, err, lifecycle.Invalid)
		require.ErrorContains(t, err, "cipher suite 17")
	})
}

func TestCompletionCodes(t *testing.T) {
	tests := map[lifecycle.Kind]struct {
		kind lifecycle.Kind
		code string
	}{
		lifecycle.Precondition: {lifecycle.Precondition, "0xd5"},
		lifecycle.Invalid:      {lifecycle.Invalid, "0xcc"},
		lifecycle.Denied:       {lifecycle.Denied, "0xd4"},
		lifecycle.Unavailable:  {lifecycle.Unavailable, "0xc0"},
		lifecycle.Internal:     {lifecycle.Unknown, "0xff"},
	}
	for kind, want := range tests {
		t.Run(string(kind), func(t *testing.T) {
			m := &powertest.Machine{Hook: func(_ context.Context, c powertest.Call) (bool, error) {
				return false, kind.Errorf("no")
			}}
			f := newBMCFixture(t, m, ipmi.Config{})

			synctest.Test(t, func(t *testing.T) {
				err := f.ctl.Do(t.Context(), f.bmc, power.ActionOn)
				require.Equal(t, want.kind, lifecycle.KindOf(err), "%v", err)
				require.ErrorContains(t, err, want.code)
				require.Len(t, m.RecordedActions(), 1)

				_, err = f.ctl.BootOverride(t.Context(), f.bmc)
				require.ErrorContains(t, err, want.code)
				require.NotErrorIs(t, err, lifecycle.Unknown, "a query never has an unknown outcome")
			})
		})
	}
}

func TestPrivilege(t *testing.T) {
	f := newBMCFixture(t, &powertest.Machine{}, ipmi.Config{Privilege: ipmi.User})

	synctest.Test(t, func(t *testing.T) {
		_, err := f.ctl.State(t.Context(), f.bmc)
		require.NoError(t, err)

		err = f.ctl.Do(t.Context(), f.bmc, power.ActionOn)
		require.ErrorIs(t, err, lifecycle.Denied)
		require.Empty(t, f.machine.RecordedActions())
	})
}

// SetBoot stops the 60-second timer before it writes the flags.
func TestSetBootBytes(t *testing.T) {
	type written struct {
		Param int
		Data  []byte
	}
	before := []written{{3, []byte{0x08}}, {4, []byte{0x01, 0x01}}}
	tests := []struct {
		boot power.Boot
		want []byte
	}{
		{power.Boot{Device: power.PXE}, []byte{0x80, 0x04, 0, 0, 0}},
		{power.Boot{Device: power.PXE, EFI: true}, []byte{0xa0, 0x04, 0, 0, 0}},
		{power.Boot{Device: power.PXE, EFI: true, Persistent: true}, []byte{0xe0, 0x04, 0, 0, 0}},
		{power.Boot{Device: power.Disk, Persistent: true}, []byte{0xc0, 0x08, 0, 0, 0}},
		{power.Boot{Device: "cdrom", EFI: true}, []byte{0xa0, 0x14, 0, 0, 0}},
		{power.Boot{Device: power.DeviceNone}, []byte{0, 0, 0, 0, 0}},
	}
	for _, tt := range tests {
		t.Run(tt.boot.String(), func(t *testing.T) {
			var timers atomic.Int32
			f := newBMCFixture(t, &powertest.Machine{}, ipmi.Config{}, func(c *fakebmc.Config) {
				c.AfterFunc = func(time.Duration, func()) func() bool {
					timers.Add(1)
					return func() bool { return true }
				}
			})

			synctest.Test(t, func(t *testing.T) {
				require.NoError(t, f.ctl.SetBoot(t.Context(), f.bmc, tt.boot))

				var got []written
				for _, e := range f.eventsOfKind(fakebmc.BootWritten) {
					require.Zero(t, e.Code)
					got = append(got, written{e.Param, e.Data})
				}
				want := append(slices.Clone(before), written{5, tt.want})
				if diff := cmp.Diff(want, got); diff != "" {
					t.Errorf("boot options (-want +got):\n%s", diff)
				}
				require.Zero(t, timers.Load(), "the flags must not expire")

				kept, err := f.ctl.BootOverride(t.Context(), f.bmc)
				require.NoError(t, err)
				require.Equal(t, tt.boot, kept)
			})
		})
	}
}

// power.SetBoot notices that a BMC drops the UEFI bit.
func TestBootFlagsLost(t *testing.T) {
	m := &powertest.Machine{BootFilter: func(b power.Boot) power.Boot { b.EFI = false; return b }}
	f := newBMCFixture(t, m, ipmi.Config{})

	synctest.Test(t, func(t *testing.T) {
		err := power.SetBoot(t.Context(), f.ctl, f.bmc, power.Boot{Device: power.PXE, EFI: true})

		require.ErrorIs(t, err, lifecycle.Unavailable)
		require.ErrorContains(t, err, `still reports "pxe, legacy, next boot only" after 3 attempts`)
	})
}

// An ignored command is repeated, each time in a new session.
func TestIgnoredCommand(t *testing.T) {
	m := &powertest.Machine{
		Hook: func(_ context.Context, c powertest.Call) (bool, error) { return c.Op != powertest.Do || c.N > 2, nil },
	}
	f := newBMCFixture(t, m, ipmi.Config{})

	synctest.Test(t, func(t *testing.T) {
		require.NoError(t, power.TurnOn(t.Context(), f.ctl, f.bmc))
		require.Len(t, m.RecordedActions(), 3)
	})
}

func TestInvalid(t *testing.T) {
	good := &countingCredentials{}
	tests := map[string]struct {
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
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			ctl := ipmi.New(tt.cfg)
			bmc := power.BMC{Name: bmcName, Host: tt.host}

			_, err := ctl.State(t.Context(), bmc)
			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorIs(t, ctl.Do(t.Context(), bmc, power.ActionOn), lifecycle.Invalid)
			require.ErrorIs(t, ctl.SetBoot(t.Context(), bmc, power.Boot{Device: power.PXE}), lifecycle.Invalid)
			_, err = ctl.BootOverride(t.Context(), bmc)
			require.ErrorIs(t, err, lifecycle.Invalid)
		})
	}

	require.Zero(t, good.lookups, "invalid calls look up no credentials")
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
