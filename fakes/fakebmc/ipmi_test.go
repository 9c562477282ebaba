package fakebmc_test

import (
	"context"
	"fmt"
	"net"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/bougou/go-ipmi/pkg/client"
	"github.com/bougou/go-ipmi/pkg/command/chassis"
	"github.com/bougou/go-ipmi/pkg/types"
	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/fakebmc"
	"github.com/ncnkit/lifecycle/internal/test/ipmirelay"
	"github.com/ncnkit/lifecycle/power"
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

var (
	bmc    = power.BMC{Name: "x3000c0s7b0"}
	secret = lifecycle.NewSecret("initial0")
)

// eventRecorder collects events.
type eventRecorder struct {
	mu     sync.Mutex
	events []fakebmc.Event
}

func (r *eventRecorder) recordEvent(e fakebmc.Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.events = append(r.events, e)
}

func (r *eventRecorder) recordedEvents() []fakebmc.Event {
	r.mu.Lock()
	defer r.mu.Unlock()
	return append([]fakebmc.Event(nil), r.events...)
}

// manualTimers fire only when the test says so.
type manualTimers struct {
	mu      sync.Mutex
	started []time.Duration
	fire    []func()
}

func (mt *manualTimers) afterFunc(d time.Duration, f func()) func() bool {
	mt.mu.Lock()
	defer mt.mu.Unlock()
	mt.started = append(mt.started, d)
	mt.fire = append(mt.fire, f)
	return func() bool { return true }
}

// startedDurations returns the duration of each started timer.
func (mt *manualTimers) startedDurations() []time.Duration {
	mt.mu.Lock()
	defer mt.mu.Unlock()
	return append([]time.Duration(nil), mt.started...)
}

// fireFirst fires the first timer, whether or not it was stopped.
func (mt *manualTimers) fireFirst() {
	mt.mu.Lock()
	f := mt.fire[0]
	mt.mu.Unlock()
	f()
}

func startIPMIServer(t *testing.T, backend power.Controller, change ...func(*fakebmc.Config)) *fakebmc.Server {
	t.Helper()
	cfg := fakebmc.Config{BMC: bmc, Backend: backend, Username: "root", Password: secret}
	for _, f := range change {
		f(&cfg)
	}
	s, err := fakebmc.Serve(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s
}

// openIPMISession opens a session with go-ipmi's own client, over UDP.
func openIPMISession(t *testing.T, addr string, suite types.CipherSuiteID) *client.Client {
	t.Helper()
	host, p, err := net.SplitHostPort(addr)
	require.NoError(t, err)
	port, err := strconv.Atoi(p)
	require.NoError(t, err)
	c, err := client.NewClient(host, port, "root", secret.Reveal())
	require.NoError(t, err)
	c.WithCipherSuiteID(suite).WithTimeout(time.Minute).WithRetry(0)
	require.NoError(t, c.Connect(t.Context()))
	return c
}

// responseTimeout is how long the client of openPipeSession waits for a response.
const responseTimeout = 2 * time.Second

// pipeDialer gives go-ipmi's client an existing connection.
type pipeDialer struct{ conn net.Conn }

func (d pipeDialer) Dial(string, string) (net.Conn, error) { return d.conn, nil }

// openPipeSession starts a BMC and opens a session in memory, for tests in testing/synctest.
func openPipeSession(t *testing.T, cfg fakebmc.Config) (*fakebmc.Server, *client.Client) {
	t.Helper()
	cfg.BMC = bmc
	cfg.Username = "root"
	cfg.Password = secret
	srv, conn, err := fakebmc.ServePipe(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, srv.Close()) })
	c, err := client.NewClient("", 0, "root", secret.Reveal())
	require.NoError(t, err)
	c.WithUDPProxy(pipeDialer{conn}).WithCipherSuiteID(17).WithTimeout(responseTimeout).WithRetry(0)
	require.NoError(t, c.Connect(t.Context()))
	return srv, c
}

func closeSession(t *testing.T, c *client.Client) {
	t.Helper()
	require.NoError(t, c.Close(context.WithoutCancel(t.Context())))
}

func setBootOption(t *testing.T, c *client.Client, param byte, data ...byte) error {
	t.Helper()
	_, err := c.SetSystemBootOptionsParam(t.Context(),
		&chassis.SetSystemBootOptionsParamRequest{ParamSelector: types.BootOptionParamSelector(param), ParamData: data})
	return err
}

func getBootOption(t *testing.T, c *client.Client, param byte) []byte {
	t.Helper()
	r, err := c.GetSystemBootOptionsParam(t.Context(), types.BootOptionParamSelector(param), 0, 0)
	require.NoError(t, err)
	return r.ParamData
}

func TestOnEvent(t *testing.T) {
	for _, suite := range []int{3, 17} {
		t.Run(fmt.Sprint(suite), func(t *testing.T) {
			var s eventRecorder
			m := &powertest.Machine{Initial: power.On}
			srv := startIPMIServer(t, m, func(c *fakebmc.Config) { c.OnEvent = s.recordEvent })
			c := openIPMISession(t, srv.Addr(), types.CipherSuiteID(suite))
			require.Equal(t, 1, srv.SessionCount())
			status, err := c.GetChassisStatus(t.Context())
			require.NoError(t, err)
			require.True(t, status.PowerIsOn)
			_, err = c.ChassisControl(t.Context(), chassis.ChassisControlPowerCycle)
			require.NoError(t, err)
			require.NoError(t, setBootOption(t, c, 5, 0xa0, 0x04, 0, 0, 0))
			require.Error(t, setBootOption(t, c, 7, 1))
			getBootOption(t, c, 5)
			_, err = c.ChassisControl(t.Context(), chassis.ChassisControlDiagnosticInterrupt)
			require.Error(t, err)
			closeSession(t, c)

			e := func(what fakebmc.EventType) fakebmc.Event {
				return fakebmc.Event{BMC: bmc, Type: what, User: "root", Suite: suite}
			}
			cycle, write, unknown, read, nmi := e(fakebmc.ChassisCommand), e(fakebmc.BootWritten),
				e(fakebmc.BootWritten), e(fakebmc.BootRead), e(fakebmc.ChassisCommand)
			cycle.Action = power.ActionCycle
			write.Param, write.Data = 5, []byte{0xa0, 0x04, 0, 0, 0}
			unknown.Param, unknown.Data, unknown.Code = 7, []byte{1}, 0x80
			read.Param, read.Data = 5, []byte{0xa0, 0x04, 0, 0, 0}
			nmi.Code = 0xcc
			want := []fakebmc.Event{
				e(fakebmc.SessionOpened), e(fakebmc.StatusRead), cycle, write, unknown, read, nmi,
				e(fakebmc.SessionClosed),
			}
			if diff := cmp.Diff(want, s.recordedEvents()); diff != "" {
				t.Errorf("events (-want +got):\n%s", diff)
			}
			require.Equal(t, "x3000c0s7b0: boot option written by root (suite "+fmt.Sprint(suite)+") 7: 01: code 0x80",
				s.recordedEvents()[4].String())
		})
	}
}

// A resent request is executed twice, which is why power/ipmi must not resend.
func TestRetransmissionExecutesTwice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &powertest.Machine{Initial: power.On, Hook: func(_ context.Context, c powertest.Call) (bool, error) {
			if c.N == 1 {
				return true, lifecycle.Unknown.Errorf("lost")
			}
			return true, nil
		}}
		_, c := openPipeSession(t, fakebmc.Config{Backend: m})
		c.WithRetry(4)
		_, err := c.ChassisControl(t.Context(), chassis.ChassisControlHardReset)
		require.NoError(t, err)
		closeSession(t, c)
		require.Equal(t, []power.Action{power.ActionReset, power.ActionReset}, m.RecordedActions())
	})
}

func TestBackendErrors(t *testing.T) {
	for kind, code := range map[lifecycle.Kind]types.CompletionCode{
		lifecycle.Invalid:         0xcc,
		lifecycle.Precondition:    0xd5,
		lifecycle.Conflict:        0xd5,
		lifecycle.Denied:          0xd4,
		lifecycle.Unauthenticated: 0xd4,
		lifecycle.NotFound:        0xcb,
		lifecycle.Unavailable:     0xc0,
		lifecycle.Internal:        0xff,
		lifecycle.Unknown:         0, // silence
		lifecycle.Timeout:         0,
		lifecycle.Canceled:        0,
	} {
		t.Run(string(kind), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var s eventRecorder
				m := &powertest.Machine{Hook: func(_ context.Context, c powertest.Call) (bool, error) {
					return true, kind.Errorf("no")
				}}
				_, c := openPipeSession(t, fakebmc.Config{Backend: m, OnEvent: s.recordEvent})
				_, err := c.ChassisControl(t.Context(), chassis.ChassisControlPowerUp)
				require.Error(t, err)
				r, responded := types.IsResponseError(err)
				require.Equal(t, code != 0, responded, "%v", err)
				if responded {
					require.Equal(t, code, r.CompletionCode())
				}
				require.Equal(t, !responded, s.recordedEvents()[1].Lost)
				closeSession(t, c)
				require.Len(t, m.RecordedActions(), 1)
			})
		})
	}
}

func TestBootFlags(t *testing.T) {
	m := &powertest.Machine{}
	var c manualTimers
	srv := startIPMIServer(t, m, func(cfg *fakebmc.Config) { cfg.AfterFunc = c.afterFunc })
	cl := openIPMISession(t, srv.Addr(), 17)
	defer closeSession(t, cl)

	require.Equal(t, []byte{0, 0, 0, 0, 0}, getBootOption(t, cl, 5), "no override yet")
	require.Equal(t, []byte{0}, getBootOption(t, cl, 3))
	require.Equal(t, []byte{0, 0}, getBootOption(t, cl, 4))
	require.NoError(t, setBootOption(t, cl, 3, 0x08))
	require.NoError(t, setBootOption(t, cl, 4, 0x01, 0x01))
	require.Equal(t, []byte{0x08}, getBootOption(t, cl, 3))
	require.Equal(t, []byte{1, 1}, getBootOption(t, cl, 4))

	// Every bit comes back, including those that power.Boot does not know.
	raw := []byte{0xe0, 0x46, 0x20, 0x00, 0x03}
	require.NoError(t, setBootOption(t, cl, 5, raw...))
	require.Equal(t, raw, getBootOption(t, cl, 5))
	kept, err := m.BootOverride(t.Context(), bmc)
	require.NoError(t, err)
	require.Equal(t, power.Boot{Device: power.PXE, EFI: true, Persistent: true}, kept)

	// The machine has booted, and the override is used up: the backend decides.
	require.NoError(t, m.SetBoot(t.Context(), bmc, power.Boot{Device: power.Disk, EFI: true}))
	require.Equal(t, []byte{0xa0, 0x08, 0, 0, 0}, getBootOption(t, cl, 5))
	require.NoError(t, m.SetBoot(t.Context(), bmc, power.Boot{Device: power.DeviceNone}))
	require.Equal(t, []byte{0, 0, 0, 0, 0}, getBootOption(t, cl, 5))

	// too short, too long, a floppy that Machine has not
	for _, bad := range [][]byte{{0x80}, {0x80, 4, 0, 0, 0, 0}, {0x80, 0x3c, 0, 0, 0}} {
		require.Error(t, setBootOption(t, cl, 5, bad...))
	}
	require.Empty(t, c.startedDurations())
}

// If the backend loses the UEFI bit, a read shows that instead of returning the written bytes.
func TestBootFlagsLost(t *testing.T) {
	m := &powertest.Machine{BootFilter: func(b power.Boot) power.Boot { b.EFI = false; return b }}
	srv := startIPMIServer(t, m)
	c := openIPMISession(t, srv.Addr(), 17)
	defer closeSession(t, c)
	require.NoError(t, setBootOption(t, c, 5, 0xa0, 0x04, 0, 0, 0))
	require.Equal(t, []byte{0x80, 0x04, 0, 0, 0}, getBootOption(t, c, 5))
}

// IPMI v2.0 §28.12: without bit 3 of parameter 3, flags end 60 seconds after they were written,
// unless a chassis command comes first.
func TestFlagsExpire(t *testing.T) {
	pxe := []byte{0xa0, 0x04, 0, 0, 0}
	for _, tt := range []struct {
		name    string
		between func(*testing.T, *client.Client)
		want    []byte
	}{
		// the valid bit goes, the rest stays
		{"nothing happens", func(*testing.T, *client.Client) {}, []byte{0x20, 0x04, 0, 0, 0}},
		{"a chassis command", func(t *testing.T, c *client.Client) {
			_, err := c.ChassisControl(t.Context(), chassis.ChassisControlPowerUp)
			require.NoError(t, err)
		}, pxe},
		{
			"the timer is disabled", func(t *testing.T, c *client.Client) {
				require.NoError(t, setBootOption(t, c, 3, 0x08))
			}, pxe,
		},
		{
			"flags are written again", func(t *testing.T, c *client.Client) {
				require.NoError(t, setBootOption(t, c, 5, pxe...))
			}, pxe,
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			m := &powertest.Machine{}
			var clock manualTimers
			srv := startIPMIServer(t, m, func(cfg *fakebmc.Config) { cfg.AfterFunc = clock.afterFunc })
			c := openIPMISession(t, srv.Addr(), 17)
			defer closeSession(t, c)
			require.NoError(t, setBootOption(t, c, 5, pxe...))
			require.Equal(t, []time.Duration{60 * time.Second}, clock.startedDurations())
			tt.between(t, c)
			clock.fireFirst() // even when it was stopped too late
			require.Equal(t, tt.want, getBootOption(t, c, 5))
		})
	}
}

// With the default timer, flags expire after 60 seconds.
func TestFlagsExpireByThemselves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, c := openPipeSession(t, fakebmc.Config{Backend: &powertest.Machine{}})
		defer closeSession(t, c)
		require.NoError(t, setBootOption(t, c, 5, 0xa0, 0x04, 0, 0, 0))
		time.Sleep(time.Minute - time.Nanosecond)
		require.Equal(t, []byte{0xa0, 0x04, 0, 0, 0}, getBootOption(t, c, 5))
		time.Sleep(time.Nanosecond)
		synctest.Wait()
		require.Equal(t, []byte{0x20, 0x04, 0, 0, 0}, getBootOption(t, c, 5))
	})
}

// A session that its client does not close expires after a minute.
func TestAbandonedSessionExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv, c := openPipeSession(t, fakebmc.Config{Backend: &powertest.Machine{}})
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		require.Error(t, c.Close(ctx), "nothing is sent")
		time.Sleep(time.Minute)
		require.Equal(t, 1, srv.SessionCount())
		time.Sleep(10 * time.Second) // the standard's tolerance, and the server's polling interval
		require.Zero(t, srv.SessionCount())
	})
}

// A hanging backend call is canceled after CallTimeout, or at once by Close.
func TestBackendHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ended := make(chan error, 1)
		var lasted time.Duration
		m := &powertest.Machine{Hook: func(ctx context.Context, c powertest.Call) (bool, error) {
			<-ctx.Done()
			lasted = time.Since(c.At)
			ended <- ctx.Err()
			return false, ctx.Err()
		}}
		_, c := openPipeSession(t, fakebmc.Config{Backend: m, CallTimeout: 50 * time.Millisecond})
		_, err := c.GetChassisStatus(t.Context())
		require.Error(t, err)
		require.ErrorIs(t, <-ended, context.DeadlineExceeded)
		require.Equal(t, 50*time.Millisecond, lasted)
		closeSession(t, c)

		srv, c := openPipeSession(t, fakebmc.Config{Backend: m})
		time.AfterFunc(time.Second, func() { _ = srv.Close() })
		_, err = c.GetChassisStatus(t.Context())
		require.Error(t, err)
		require.ErrorIs(t, <-ended, context.Canceled)
		require.Equal(t, time.Second, lasted)
		_ = c.Close(context.WithoutCancel(t.Context())) // nobody is there to respond
	})
}

func TestInvalidConfig(t *testing.T) {
	m := &powertest.Machine{}
	for name, cfg := range map[string]fakebmc.Config{
		"no backend":    {Username: "root"},
		"no user":       {Backend: m},
		"long user":     {Backend: m, Username: "0123456789abcdefg"},
		"long password": {Backend: m, Username: "root", Password: lifecycle.NewSecret("0123456789abcdefghijk")},
		"suite":         {Backend: m, Username: "root", Suites: []int{0}},
	} {
		_, err := fakebmc.Serve(cfg)
		require.ErrorIs(t, err, lifecycle.Invalid, name)
	}
	_, err := fakebmc.Serve(fakebmc.Config{Backend: m, Username: "root", Addr: "192.0.2.1:1"})
	require.ErrorIs(t, err, lifecycle.Unavailable)
	_, err = ipmirelay.New("nowhere", nil)
	require.ErrorIs(t, err, lifecycle.Unavailable)
}

// A thousand BMCs run in one process, and leak nothing after Close.
func TestThousandBMCsLeakNothing(t *testing.T) {
	const n = 1000
	before := goleak.IgnoreCurrent()
	m := &powertest.Machine{Initial: power.On}
	servers := make([]*fakebmc.Server, n)
	for i := range servers {
		servers[i] = startIPMIServer(t, m)
	}
	c := openIPMISession(t, servers[n-1].Addr(), 17)
	_, err := c.GetChassisStatus(t.Context())
	require.NoError(t, err)
	closeSession(t, c)
	for _, s := range servers {
		require.NoError(t, s.Close())
		require.NoError(t, s.Close(), "twice")
	}
	require.NoError(t, goleak.Find(before))
}

func TestRelay(t *testing.T) {
	echo, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	require.NoError(t, err)
	defer echo.Close()
	go func() {
		buf := make([]byte, 100)
		for {
			n, addr, err := echo.ReadFromUDP(buf)
			if err != nil {
				return
			}
			_, _ = echo.WriteToUDP(buf[:n], addr)
		}
	}()
	var clients atomic.Int32
	relay, err := ipmirelay.New(echo.LocalAddr().String(), func(p ipmirelay.Packet) ipmirelay.Verdict {
		clients.Store(max(clients.Load(), int32(p.Client)))
		switch {
		case !p.ToBMC:
			return ipmirelay.Verdict{}
		case string(p.Data) == "drop":
			return ipmirelay.Verdict{Drop: true}
		case string(p.Data) == "thrice":
			return ipmirelay.Verdict{Duplicates: 2}
		case string(p.Data) == "late":
			return ipmirelay.Verdict{Delay: 30 * time.Millisecond}
		case string(p.Data) == "never":
			return ipmirelay.Verdict{Delay: time.Hour}
		}
		return ipmirelay.Verdict{}
	})
	require.NoError(t, err)
	conn, err := net.Dial("udp", relay.Addr())
	require.NoError(t, err)
	defer conn.Close()
	other, err := net.Dial("udp", relay.Addr())
	require.NoError(t, err)
	defer other.Close()

	for _, word := range []string{"drop", "late", "never", "thrice", "plain"} {
		_, err := conn.Write([]byte(word))
		require.NoError(t, err)
	}
	got := map[string]int{}
	buf := make([]byte, 100)
	for range 5 {
		require.NoError(t, conn.SetReadDeadline(time.Now().Add(time.Minute)))
		n, err := conn.Read(buf)
		require.NoError(t, err)
		got[string(buf[:n])]++
	}
	require.Equal(t, map[string]int{"late": 1, "thrice": 3, "plain": 1}, got)
	_, err = other.Write([]byte("plain"))
	require.NoError(t, err)
	_, err = other.Read(buf)
	require.NoError(t, err)
	require.EqualValues(t, 2, clients.Load())
	require.NoError(t, relay.Close())
	require.NoError(t, relay.Close())
}
