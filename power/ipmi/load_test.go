package ipmi_test

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/fakebmc"
	"github.com/ncnkit/lifecycle/internal/test/ipmirelay"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/ipmi"
	"github.com/ncnkit/lifecycle/power/powertest"
)

// perBMCCredentials returns the right password, except for BMCs whose name asks for a wrong one.
type perBMCCredentials struct{}

func (perBMCCredentials) Credential(_ context.Context, name string) (lifecycle.Credential, error) {
	cred := lifecycle.Credential{Username: user, Password: lifecycle.NewSecret(password)}
	if strings.HasSuffix(name, "-wrong") {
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

// After 2,000 operations on 50 BMCs at once, with lost responses, refusals and canceled calls, no
// session, socket or goroutine is left. A leak would fill the four session slots of a BMC within
// its first five operations. synctest fails the test if a goroutine is left.
func TestNoSessionsOrGoroutinesLeak(t *testing.T) {
	level.SkipIfQuick(t, "takes thousands of operations")

	const (
		operations = 2_000
		bmcs       = 50
		wrong      = 1 // index of the BMC that gets a wrong password
	)
	machine := &powertest.Machine{Initial: power.On}
	lossy := &network{t: t, bmcs: map[string]*fakebmc.Server{}}
	lossy.rule = func(p ipmirelay.Packet) ipmirelay.Verdict {
		isCommandResponse := !p.ToBMC && p.Session != 0 && p.Seq == commandSeq
		return ipmirelay.Verdict{Drop: isCommandResponse && p.Client%100 == 50} // one session in 100
	}

	var all []power.BMC
	for i := range bmcs {
		bmc := power.BMC{Name: fmt.Sprint("b", i), Host: fmt.Sprintf("10.1.0.%d:623", i)}
		lossy.bmcs[bmc.Host] = startBMC(t, fakebmc.Config{
			Backend: machine, Username: user, Password: lifecycle.NewSecret(password),
		})
		all = append(all, bmc)
	}
	all[wrong].Name += "-wrong"
	open := countOpenSockets()

	var mu sync.Mutex
	kinds := map[lifecycle.Kind]int{}
	synctest.Test(t, func(t *testing.T) {
		ctl := ipmi.NewWithDial(ipmi.Config{Credentials: perBMCCredentials{}}, lossy.dial)
		var wg sync.WaitGroup
		for i, bmc := range all {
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
	})

	t.Logf("%v", kinds)
	for _, kind := range []lifecycle.Kind{"", lifecycle.Unauthenticated, lifecycle.Canceled} {
		require.NotZero(t, kinds[kind], "no operation ended as %q", kind)
	}
	require.Greater(t, kinds[""], operations*85/100)
	for i, bmc := range all {
		if i != wrong { // a BMC keeps a session whose setup was abandoned, for 60 seconds
			require.Zero(t, lossy.bmcs[bmc.Host].SessionCount(), "a session is left")
		}
	}
	require.Equal(t, open, countOpenSockets(), "sockets are left")
}

// runNthOperation runs the operation that n selects. One in forty is canceled before it starts.
func runNthOperation(ctx context.Context, ctl power.Controller, bmc power.BMC, n int) error {
	if n%40 == 39 {
		canceled, cancel := context.WithCancel(ctx)
		cancel()
		ctx = canceled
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
