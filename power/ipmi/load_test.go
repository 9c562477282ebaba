package ipmi_test

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/fakebmc"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/ipmi"
	"github.com/ncnkit/lifecycle/power/powertest"
)

// perBMCCredentials returns the right password, except for BMCs whose name asks for a wrong one.
type perBMCCredentials struct{}

func (perBMCCredentials) Credential(_ context.Context, what string) (lifecycle.Credential, error) {
	cred := lifecycle.Credential{Username: user, Password: lifecycle.NewSecret(password)}
	if strings.HasSuffix(what, "-wrong") {
		cred.Password = lifecycle.NewSecret("canary-wrong")
	}
	return cred, nil
}

// countOpenSockets counts the sockets of this process, on systems that list them.
func countOpenSockets() (n int) {
	entries, _ := os.ReadDir("/proc/self/fd")
	for _, e := range entries {
		if target, err := os.Readlink("/proc/self/fd/" + e.Name()); err == nil && strings.HasPrefix(target, "socket:") {
			n++
		}
	}
	return n
}

// After 10,000 operations on 50 BMCs at once, with lost answers, refusals and canceled calls, no
// session, socket or goroutine is left. A leak would fill the four session slots of a BMC within
// its first five operations. A BMC may keep one session whose setup was abandoned, until it expires
// after 60 seconds.
func TestNoSessionsOrGoroutinesLeak(t *testing.T) {
	if testing.Short() {
		t.Skip("takes thousands of operations")
	}
	const bmcs, wrong = 50, 1
	machine := &powertest.Machine{Initial: power.On}
	var servers []*fakebmc.Server
	for range bmcs {
		srv, err := fakebmc.Serve(fakebmc.Config{
			Backend: machine, Username: user, Password: lifecycle.NewSecret(password),
		})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, srv.Close()) })
		servers = append(servers, srv)
	}
	// The server keeps some goroutines that it started for its first packets.
	ctl := ipmi.New(ipmi.Config{Credentials: perBMCCredentials{}, Timeout: 25 * time.Second})
	for _, srv := range servers {
		_, err := ctl.State(t.Context(), power.BMC{Name: "warm", Host: srv.Addr()})
		require.NoError(t, err)
	}
	goroutines, open := runtime.NumGoroutine(), countOpenSockets()

	lossy, err := fakebmc.NewRelay(servers[0].Addr(), func(p fakebmc.Packet) fakebmc.Verdict {
		return fakebmc.Verdict{Drop: !p.ToBMC && p.Session != 0 && p.Seq == 2 && p.Client%100 == 50}
	})
	require.NoError(t, err)
	var wg sync.WaitGroup
	var mu sync.Mutex
	kinds := map[lifecycle.Kind]int{}
	for i, srv := range servers {
		ctl, bmc := ctl, power.BMC{Name: fmt.Sprint("b", i), Host: srv.Addr()}
		switch i {
		case 0:
			bmc.Host = lossy.Addr()
			ctl = ipmi.New(ipmi.Config{Credentials: perBMCCredentials{}, Timeout: 3 * time.Second})
		case wrong:
			bmc.Name += "-wrong"
		}
		wg.Go(func() {
			for n := range operations / bmcs {
				err := runNthOperation(t.Context(), ctl, bmc, i+n)
				mu.Lock()
				kinds[lifecycle.KindOf(err)]++
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	require.NoError(t, lossy.Close())
	t.Logf("%v", kinds)
	for _, kind := range []lifecycle.Kind{"", lifecycle.Unauthenticated, lifecycle.Canceled} {
		require.NotZero(t, kinds[kind], "%q is among them", kind)
	}
	require.Greater(t, kinds[""], operations*85/100)

	require.Eventually(t, func() bool {
		left := 0
		for i, srv := range servers {
			if i != wrong {
				left += srv.SessionCount()
			}
		}
		return left == 0
	}, 75*time.Second, time.Millisecond, "a session is left")
	for end := time.Now().Add(time.Minute); runtime.NumGoroutine() > goroutines && time.Now().Before(end); {
		time.Sleep(time.Millisecond) // require.Eventually has goroutines itself
	}
	require.LessOrEqual(t, runtime.NumGoroutine(), goroutines, "goroutines are left")
	require.Equal(t, open, countOpenSockets(), "sockets are left")
}

// runNthOperation runs the operation that n selects. One in forty is canceled before it starts.
func runNthOperation(ctx context.Context, ctl *ipmi.Controller, bmc power.BMC, n int) error {
	if n%40 == 39 {
		given, cancel := context.WithCancel(ctx)
		cancel()
		ctx = given
	}
	switch n % 4 {
	case 0:
		return ctl.Do(ctx, bmc, power.ActionOn)
	case 1:
		return ctl.SetBoot(ctx, bmc, power.Boot{Device: power.PXE, EFI: true})
	case 2:
		_, err := ctl.BootOverride(ctx, bmc)
		return err
	}
	_, err := ctl.State(ctx, bmc)
	return err
}
