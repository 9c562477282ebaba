package fakebmc_test

import (
	"context"
	"fmt"
	"net"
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

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// Boot option parameters (IPMI v2.0, table 28-14).
const (
	paramClear   = 3
	paramAck     = 4
	paramFlags   = 5
	paramMailbox = 7 // not supported by the fake

	dontClearOnTimeout = 0x08 // a bit of paramClear
)

// pxeFlags is a value of paramFlags: valid, UEFI, and boot once from the network.
var pxeFlags = []byte{0xa0, 0x04, 0, 0, 0}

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
		t.Run(fmt.Sprint("suite ", suite), func(t *testing.T) {
			var recorder eventRecorder
			m := &powertest.Machine{Initial: power.On}
			srv := startIPMIServer(t, m, func(c *fakebmc.Config) { c.OnEvent = recorder.recordEvent })
			c := openIPMISession(t, srv.Addr(), types.CipherSuiteID(suite))
			require.Equal(t, 1, srv.SessionCount())

			status, err := c.GetChassisStatus(t.Context())
			require.NoError(t, err)
			require.True(t, status.PowerIsOn)
			_, err = c.ChassisControl(t.Context(), chassis.ChassisControlPowerCycle)
			require.NoError(t, err)
			require.NoError(t, setBootOption(t, c, paramFlags, pxeFlags...))
			require.Error(t, setBootOption(t, c, paramMailbox, 1))
			getBootOption(t, c, paramFlags)
			_, err = c.ChassisControl(t.Context(), chassis.ChassisControlDiagnosticInterrupt)
			require.Error(t, err)
			closeSession(t, c)

			want := []fakebmc.Event{
				{Type: fakebmc.SessionOpened},
				{Type: fakebmc.StatusRead},
				{Type: fakebmc.ChassisCommand, Action: power.ActionCycle},
				{Type: fakebmc.BootWritten, Param: paramFlags, Data: pxeFlags},
				{Type: fakebmc.BootWritten, Param: paramMailbox, Data: []byte{1}, Code: 0x80}, // not supported
				{Type: fakebmc.BootRead, Param: paramFlags, Data: pxeFlags},
				{Type: fakebmc.ChassisCommand, Code: 0xcc}, // invalid data field
				{Type: fakebmc.SessionClosed},
			}
			for i := range want {
				want[i].BMC = bmc
				want[i].User = "root"
				want[i].Suite = suite
			}
			if diff := cmp.Diff(want, recorder.recordedEvents()); diff != "" {
				t.Errorf("events (-want +got):\n%s", diff)
			}
			require.Equal(t, "x3000c0s7b0: boot option written by root (suite "+fmt.Sprint(suite)+") 7: 01: code 0x80",
				recorder.recordedEvents()[4].String())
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
	const noResponse = 0
	codes := map[lifecycle.Kind]types.CompletionCode{
		lifecycle.Invalid:         0xcc,
		lifecycle.Precondition:    0xd5,
		lifecycle.Conflict:        0xd5,
		lifecycle.Denied:          0xd4,
		lifecycle.Unauthenticated: 0xd4,
		lifecycle.NotFound:        0xcb,
		lifecycle.Unavailable:     0xc0,
		lifecycle.Internal:        0xff,
		lifecycle.Unknown:         noResponse,
		lifecycle.Timeout:         noResponse,
		lifecycle.Canceled:        noResponse,
	}
	for kind, code := range codes {
		t.Run(string(kind), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var recorder eventRecorder
				m := &powertest.Machine{Hook: func(_ context.Context, c powertest.Call) (bool, error) {
					return true, kind.Errorf("no")
				}}
				_, c := openPipeSession(t, fakebmc.Config{Backend: m, OnEvent: recorder.recordEvent})

				_, err := c.ChassisControl(t.Context(), chassis.ChassisControlPowerUp)

				require.Error(t, err)
				response, responded := types.IsResponseError(err)
				event := recorder.recordedEvents()[1] // the first is the session's opening
				if code == noResponse {
					require.False(t, responded, "%v", err)
					require.True(t, event.Lost)
				} else {
					require.True(t, responded, "%v", err)
					require.Equal(t, code, response.CompletionCode())
					require.False(t, event.Lost)
				}

				closeSession(t, c)
				require.Len(t, m.RecordedActions(), 1)
			})
		})
	}
}

func TestBootFlags(t *testing.T) {
	m := &powertest.Machine{}
	var timers manualTimers
	srv := startIPMIServer(t, m, func(cfg *fakebmc.Config) { cfg.AfterFunc = timers.afterFunc })
	c := openIPMISession(t, srv.Addr(), types.CipherSuiteID17)
	defer closeSession(t, c)

	require.Equal(t, []byte{0, 0, 0, 0, 0}, getBootOption(t, c, paramFlags), "no override yet")
	require.Equal(t, []byte{0}, getBootOption(t, c, paramClear))
	require.Equal(t, []byte{0, 0}, getBootOption(t, c, paramAck))
	require.NoError(t, setBootOption(t, c, paramClear, dontClearOnTimeout))
	require.NoError(t, setBootOption(t, c, paramAck, 0x01, 0x01))
	require.Equal(t, []byte{dontClearOnTimeout}, getBootOption(t, c, paramClear))
	require.Equal(t, []byte{1, 1}, getBootOption(t, c, paramAck))

	// Every bit comes back, including those that power.Boot does not know.
	raw := []byte{0xe0, 0x46, 0x20, 0x00, 0x03}
	require.NoError(t, setBootOption(t, c, paramFlags, raw...))
	require.Equal(t, raw, getBootOption(t, c, paramFlags))
	kept, err := m.BootOverride(t.Context(), bmc)
	require.NoError(t, err)
	require.Equal(t, power.Boot{Device: power.PXE, EFI: true, Persistent: true}, kept)

	// The machine has booted, and the override is used up: the backend decides.
	require.NoError(t, m.SetBoot(t.Context(), bmc, power.Boot{Device: power.Disk, EFI: true}))
	require.Equal(t, []byte{0xa0, 0x08, 0, 0, 0}, getBootOption(t, c, paramFlags))
	require.NoError(t, m.SetBoot(t.Context(), bmc, power.Boot{Device: power.DeviceNone}))
	require.Equal(t, []byte{0, 0, 0, 0, 0}, getBootOption(t, c, paramFlags))

	// Invalid flags: too short, too long, and a floppy drive, which the machine does not have.
	for _, bad := range [][]byte{{0x80}, {0x80, 4, 0, 0, 0, 0}, {0x80, 0x3c, 0, 0, 0}} {
		require.Error(t, setBootOption(t, c, paramFlags, bad...))
	}
	require.Empty(t, timers.startedDurations())
}

// If the backend loses the UEFI bit, a read shows that instead of returning the written bytes.
func TestBootFlagsLost(t *testing.T) {
	m := &powertest.Machine{BootFilter: func(b power.Boot) power.Boot { b.EFI = false; return b }}
	srv := startIPMIServer(t, m)
	c := openIPMISession(t, srv.Addr(), types.CipherSuiteID17)
	defer closeSession(t, c)

	require.NoError(t, setBootOption(t, c, paramFlags, pxeFlags...))
	require.Equal(t, []byte{0x80, 0x04, 0, 0, 0}, getBootOption(t, c, paramFlags))
}

// IPMI v2.0 §28.12: without bit 3 of parameter 3, flags end 60 seconds after they were written,
// unless a chassis command comes first.
func TestFlagsExpire(t *testing.T) {
	tests := []struct {
		name    string
		between func(*testing.T, *client.Client)
		want    []byte
	}{
		// Only the valid bit is cleared.
		{
			name:    "nothing happens",
			between: func(*testing.T, *client.Client) {},
			want:    []byte{0x20, 0x04, 0, 0, 0},
		},
		{
			name: "a chassis command",
			between: func(t *testing.T, c *client.Client) {
				_, err := c.ChassisControl(t.Context(), chassis.ChassisControlPowerUp)
				require.NoError(t, err)
			},
			want: pxeFlags,
		},
		{
			name: "the timer is disabled",
			between: func(t *testing.T, c *client.Client) {
				require.NoError(t, setBootOption(t, c, paramClear, dontClearOnTimeout))
			},
			want: pxeFlags,
		},
		{
			name: "flags are written again",
			between: func(t *testing.T, c *client.Client) {
				require.NoError(t, setBootOption(t, c, paramFlags, pxeFlags...))
			},
			want: pxeFlags,
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			m := &powertest.Machine{}
			var clock manualTimers
			srv := startIPMIServer(t, m, func(cfg *fakebmc.Config) { cfg.AfterFunc = clock.afterFunc })
			c := openIPMISession(t, srv.Addr(), types.CipherSuiteID17)
			defer closeSession(t, c)
			require.NoError(t, setBootOption(t, c, paramFlags, pxeFlags...))
			require.Equal(t, []time.Duration{60 * time.Second}, clock.startedDurations())

			tt.between(t, c)
			clock.fireFirst() // even when it was stopped too late

			require.Equal(t, tt.want, getBootOption(t, c, paramFlags))
		})
	}
}

// With the default timer, flags expire after 60 seconds.
func TestFlagsExpireByThemselves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, c := openPipeSession(t, fakebmc.Config{Backend: &powertest.Machine{}})
		defer closeSession(t, c)
		require.NoError(t, setBootOption(t, c, paramFlags, pxeFlags...))

		time.Sleep(time.Minute - time.Nanosecond)
		require.Equal(t, pxeFlags, getBootOption(t, c, paramFlags))

		time.Sleep(time.Nanosecond)
		synctest.Wait()
		require.Equal(t, []byte{0x20, 0x04, 0, 0, 0}, getBootOption(t, c, paramFlags))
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

// A hanging backend call is canceled after callTimeout, or at once by Close.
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

		_, c := openPipeSession(t, fakebmc.WithCallTimeout(fakebmc.Config{Backend: m}, 50*time.Millisecond))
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
		_ = c.Close(context.WithoutCancel(t.Context())) // fails, because the server is closed
	})
}

func TestInvalidConfig(t *testing.T) {
	m := &powertest.Machine{}
	tests := map[string]fakebmc.Config{
		"no backend":    {Username: "root"},
		"no user":       {Backend: m},
		"long user":     {Backend: m, Username: "0123456789abcdefg"},
		"long password": {Backend: m, Username: "root", Password: lifecycle.NewSecret("0123456789abcdefghijk")},
		"suite":         {Backend: m, Username: "root", Suites: []int{0}},
	}
	for name, cfg := range tests {
		t.Run(name, func(t *testing.T) {
			_, err := fakebmc.Serve(cfg)
			require.ErrorIs(t, err, lifecycle.Invalid)
		})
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

	c := openIPMISession(t, servers[n-1].Addr(), types.CipherSuiteID17)
	_, err := c.GetChassisStatus(t.Context())
	require.NoError(t, err)
	closeSession(t, c)

	for _, s := range servers {
		require.NoError(t, s.Close())
		require.NoError(t, s.Close(), "twice")
	}
	require.NoError(t, goleak.Find(before))
}

// startEchoServer returns the address of a UDP server that sends each datagram back.
func startEchoServer(t *testing.T) string {
	echo, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	require.NoError(t, err)
	t.Cleanup(func() { _ = echo.Close() })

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
	return echo.LocalAddr().String()
}

// The relay drops, duplicates and delays datagrams, and numbers its clients.
func TestRelay(t *testing.T) {
	var clients atomic.Int32
	relay, err := ipmirelay.New(startEchoServer(t), func(p ipmirelay.Packet) ipmirelay.Verdict {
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
