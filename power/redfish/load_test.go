package redfish_test

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/fakebmc"
	"github.com/ncnkit/lifecycle/internal/fakemodel/redfishserver"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/ipmi"
	"github.com/ncnkit/lifecycle/power/powertest"
	"github.com/ncnkit/lifecycle/power/redfish"
)

// fleet is a set of simulated BMCs that serve both Redfish and IPMI.
type fleet struct {
	redfish    []*redfishserver.Server
	viaRedfish []power.BMC
	viaIPMI    []power.BMC
	pins       map[string][]string
	creds      *countingCredentials
}

func newFleet(tb testing.TB, n int) *fleet {
	tb.Helper()
	f := &fleet{pins: map[string][]string{}, creds: &countingCredentials{}}
	secret := lifecycle.NewSecret(password)
	var cert *tls.Certificate // shared, because generating keys is slow
	for i := range n {
		bmc := power.BMC{Name: fmt.Sprintf("x3000c0s%db0", i)}
		m := &powertest.Machine{Initial: power.On}
		rf, err := redfishserver.Serve(redfishserver.Config{
			BMC: bmc, Backend: m, Username: user, Password: secret, Certificate: cert,
		})
		require.NoError(tb, err)
		tb.Cleanup(func() { _ = rf.Close() })
		cert = rf.Certificate()
		f.pins[bmc.Name] = []string{rf.Fingerprint()}

		ip, err := fakebmc.Serve(fakebmc.Config{BMC: bmc, Backend: m, Username: user, Password: secret})
		require.NoError(tb, err)
		tb.Cleanup(func() { _ = ip.Close() })

		f.redfish = append(f.redfish, rf)
		f.viaRedfish = append(f.viaRedfish, power.BMC{Name: bmc.Name, Host: rf.Addr()})
		f.viaIPMI = append(f.viaIPMI, power.BMC{Name: bmc.Name, Host: ip.Addr()})
	}
	return f
}

// readAllStates reads the state of all BMCs concurrently.
func readAllStates(ctx context.Context, ctl power.Controller, all []power.BMC) error {
	errs := make([]error, len(all))
	var wg sync.WaitGroup
	for i, bmc := range all {
		wg.Go(func() { _, errs[i] = ctl.State(ctx, bmc) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// countConnections returns the number of open connections, and the number of BMCs that have ever
// had concurrent connections.
func (f *fleet) countConnections() (totalOpen, bmcsWithConcurrent int) {
	for _, s := range f.redfish {
		open, peak := s.ConnectionCounts()
		totalOpen += open
		if peak > 1 {
			bmcsWithConcurrent++
		}
	}
	return totalOpen, bmcsWithConcurrent
}

// Reading the state of 200 BMCs uses one socket for each, and Close leaves none.
func TestPollingManyBMCsLeaksNoSockets(t *testing.T) {
	level.SkipIfQuick(t, "queries many BMCs over TLS")

	const n = 200
	const strays = 5 // other tests on this machine may dial a port that their own server had before
	f := newFleet(t, n)
	before := countOpenFiles(t)

	// No timeout expires: the fake clock does not advance while the client reads from a socket.
	synctest.Test(t, func(t *testing.T) {
		noDialTimeout := &http.Client{Transport: &http.Transport{DialContext: new(net.Dialer).DialContext}}
		ctl := redfish.New(redfish.Config{Credentials: f.creds, Pins: f.pins, HTTP: noDialTimeout})
		defer ctl.Close()
		for range 5 {
			require.NoError(t, readAllStates(t.Context(), ctl, f.viaRedfish))
			totalOpen, bmcsWithConcurrent := f.countConnections()
			require.LessOrEqual(t, totalOpen, n+strays)
			require.LessOrEqual(t, bmcsWithConcurrent, strays)
		}
		require.LessOrEqual(t, countOpenFiles(t), before+2*n+strays, "this process has both ends")
		require.NoError(t, ctl.Close())
	})

	require.Eventually(t, func() bool {
		totalOpen, _ := f.countConnections()
		return totalOpen == 0
	}, time.Minute, 10*time.Millisecond)
	require.Eventually(t, func() bool { return countOpenFiles(t) <= before }, time.Minute, 10*time.Millisecond)
}

// countOpenFiles counts the file descriptors of this process.
func countOpenFiles(t *testing.T) int {
	t.Helper()
	all, err := os.ReadDir("/proc/self/fd")
	require.NoError(t, err)
	return len(all)
}

// go test -run '^$' -bench Sweep ./power/redfish
func BenchmarkSweep(b *testing.B) {
	f := newFleet(b, 200)
	newRedfish := func() (power.Controller, func() error) {
		c := redfish.New(redfish.Config{Credentials: f.creds, Pins: f.pins})
		return c, c.Close
	}
	newIPMI := func() (power.Controller, func() error) {
		return ipmi.New(ipmi.Config{Credentials: f.creds}), func() error { return nil }
	}

	benchmarks := []struct {
		name string
		open func() (power.Controller, func() error)
		all  []power.BMC
		cold bool // each iteration has a new Controller
	}{
		{name: "redfish/cold", open: newRedfish, all: f.viaRedfish, cold: true},
		{name: "redfish/warm", open: newRedfish, all: f.viaRedfish},
		{name: "ipmi", open: newIPMI, all: f.viaIPMI},
	}
	for _, bb := range benchmarks {
		b.Run(bb.name, func(b *testing.B) {
			ctl, closeAll := bb.open()
			for b.Loop() {
				if bb.cold {
					require.NoError(b, closeAll())
					ctl, closeAll = bb.open()
				}
				require.NoError(b, readAllStates(b.Context(), ctl, bb.all))
			}
			require.NoError(b, closeAll())
		})
	}
}

// Operations on one BMC run one after the other, and wait no longer than their context.
func TestOperationsAreSerializedPerBMC(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		release, entered := make(chan struct{}), make(chan struct{}, 1)
		m := &powertest.Machine{Hook: func(_ context.Context, c powertest.Call) (bool, error) {
			if c.Op == powertest.State && c.N == 1 {
				entered <- struct{}{}
				<-release
			}
			return true, nil
		}}
		f := newBMCFixture(t, m, redfishserver.Personality{})
		first := make(chan error, 1)
		go func() {
			_, err := f.ctl.State(t.Context(), f.bmc)
			first <- err
		}()
		<-entered

		// A second operation times out while waiting for the first.
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		start := time.Now()
		_, err := f.ctl.State(ctx, f.bmc)
		require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err))
		require.ErrorContains(t, err, "another operation on this BMC")
		require.Equal(t, 50*time.Millisecond, time.Since(start))

		// Close also waits for the first operation.
		closed := make(chan error, 1)
		go func() { closed <- f.ctl.Close() }()
		synctest.Wait()
		require.Empty(t, closed, "closed while an operation was under way")

		close(release)
		require.NoError(t, <-first)
		require.NoError(t, <-closed)

		// After Close, operations are rejected.
		_, err = f.ctl.State(t.Context(), f.bmc)
		require.ErrorIs(t, err, lifecycle.Invalid)
		require.ErrorContains(t, err, "is closed")
		require.NoError(t, f.ctl.Close())
	})
}

// A canceled call returns at once. If the command was sent, the error is Unknown.
func TestCanceledCallReturnsAtOnce(t *testing.T) {
	hang := func(op powertest.Op, cancel func(), release <-chan struct{}) *powertest.Machine {
		return &powertest.Machine{Initial: power.On, Hook: func(_ context.Context, c powertest.Call) (bool, error) {
			if c.Op != op {
				return true, nil
			}
			cancel() // the caller gives up when the request has arrived
			<-release
			return false, context.Canceled
		}}
	}
	tests := []struct {
		hangs powertest.Op
		want  lifecycle.Kind
	}{
		{hangs: powertest.Do, want: lifecycle.Unknown},
		{hangs: powertest.State, want: lifecycle.Canceled}, // the command has not been sent yet
	}
	for _, tt := range tests {
		runInBubble(t, string(tt.hangs), func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			f := newBMCFixture(t, hang(tt.hangs, cancel, t.Context().Done()), redfishserver.Personality{},
				func(c *redfish.Config) { c.Auth = redfish.Session })

			err := f.ctl.Do(ctx, f.bmc, power.ActionOff)

			require.Equal(t, tt.want, lifecycle.KindOf(err), "%v", err)
			require.Zero(t, time.Since(f.machine.Calls(tt.hangs)[0].At))
			require.Zero(t, f.srv.SessionCount(), "the session is closed anyway")
		})
	}
}

func TestInvalid(t *testing.T) {
	good := &countingCredentials{}
	pin := map[string][]string{bmcName: {"00"}}
	tests := map[string]struct {
		cfg  redfish.Config
		host string
	}{
		"no credentials":   {redfish.Config{}, "127.0.0.1"},
		"auth":             {redfish.Config{Credentials: good, Auth: "digest"}, "127.0.0.1"},
		"long timeout":     {redfish.Config{Credentials: good, Timeout: time.Hour}, "127.0.0.1"},
		"negative timeout": {redfish.Config{Credentials: good, Timeout: -1}, "127.0.0.1"},
		"negative body":    {redfish.Config{Credentials: good, MaxBody: -1}, "127.0.0.1"},
		"port":             {redfish.Config{Credentials: good, Port: 70000}, "127.0.0.1"},
		"short pin":        {redfish.Config{Credentials: good, Pins: pin}, "127.0.0.1"},
		"no pin":           {redfish.Config{Credentials: good, Pins: map[string][]string{bmcName: nil}}, "127.0.0.1"},
		"any certificate": {
			redfish.Config{Credentials: good, HTTP: &http.Client{Transport: newInsecureTransport()}}, "127.0.0.1",
		},
		"pins with a custom RoundTripper": {
			redfish.Config{
				Credentials: good,
				HTTP:        &http.Client{Transport: roundTripFunc(nil)},
				Pins:        map[string][]string{bmcName: {fmt.Sprintf("%064d", 0)}},
			},
			"127.0.0.1",
		},
		"no host":      {redfish.Config{Credentials: good}, ""},
		"path in host": {redfish.Config{Credentials: good}, "bmc/redfish"},
		"URL":          {redfish.Config{Credentials: good}, "https://bmc"},
		"user in host": {redfish.Config{Credentials: good}, "me@bmc"},
		"port 0":       {redfish.Config{Credentials: good}, "bmc:0"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			ctl := redfish.New(tt.cfg)
			bmc := power.BMC{Name: bmcName, Host: tt.host}

			_, err := ctl.State(t.Context(), bmc)
			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorIs(t, ctl.Do(t.Context(), bmc, power.ActionOn), lifecycle.Invalid)
			require.ErrorIs(t, ctl.SetBoot(t.Context(), bmc, power.Boot{Device: power.PXE}), lifecycle.Invalid)
			_, err = ctl.BootOverride(t.Context(), bmc)
			require.ErrorIs(t, err, lifecycle.Invalid)
			require.NoError(t, ctl.Close())
		})
	}

	require.Zero(t, good.lookups, "invalid calls look up no credentials")
}

type roundTripFunc func(*http.Request) (*http.Response, error)

func (f roundTripFunc) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

func newInsecureTransport() *http.Transport {
	return &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
}

// A custom RoundTripper is used unchanged, and a request that it loses counts as sent.
func TestRoundTripper(t *testing.T) {
	bmc, srv := startScriptedBMC(t, nil)
	var lost bool
	losesCommands := roundTripFunc(func(r *http.Request) (*http.Response, error) {
		if r.Method == http.MethodPost {
			lost = true
			return nil, errors.New("lost")
		}
		return srv.Client().Transport.RoundTrip(r)
	})
	client := &http.Client{Transport: losesCommands}
	ctl := redfish.New(redfish.Config{Credentials: &countingCredentials{}, HTTP: client})
	defer ctl.Close()

	err := ctl.Do(t.Context(), bmc, power.ActionOff)

	require.Equal(t, lifecycle.Unknown, lifecycle.KindOf(err), "%v", err)
	require.True(t, lost)
}

// No password is sent to a BMC with an untrusted certificate.
func TestUntrustedCertificateGetsNoPassword(t *testing.T) {
	runInBubble(t, "untrusted certificate", func(t *testing.T) {
		withoutRoots := func(c *redfish.Config) { c.Roots = nil }
		f := newBMCFixture(t, &powertest.Machine{}, redfishserver.Personality{}, withoutRoots)

		err := f.ctl.Do(t.Context(), f.bmc, power.ActionOn)

		require.Equal(t, lifecycle.Denied, lifecycle.KindOf(err), "%v", err)
		require.ErrorContains(t, err, "set Config.Roots, or verify its fingerprint and add it to Config.Pins")
		require.Empty(t, f.requestsWithMethod("GET", "POST"))
	})

	t.Run("refused connection", func(t *testing.T) {
		ctl := redfish.New(redfish.Config{Credentials: &countingCredentials{}})
		defer ctl.Close()

		err := ctl.Do(t.Context(), power.BMC{Name: bmcName, Host: "127.0.0.1:1"}, power.ActionOn)

		require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "nothing was sent: %v", err)
	})
}
