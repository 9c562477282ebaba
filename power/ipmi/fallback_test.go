package ipmi_test

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/redfishserver"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/ipmi"
	"github.com/ncnkit/lifecycle/power/powertest"
	"github.com/ncnkit/lifecycle/power/redfish"
)

// serveRedfish serves the fixture's machine over Redfish too, and returns a Controller for that.
func (f *bmcFixture) serveRedfish(
	t *testing.T,
	p redfishserver.Personality,
) (*redfishserver.Server, *redfish.Controller) {
	t.Helper()
	srv, err := redfishserver.Serve(redfishserver.Config{
		BMC: f.bmc, Backend: f.machine, Username: user, Password: lifecycle.NewSecret(password), Personality: p,
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, srv.Close()) })
	noDialTimeout := &http.Client{Transport: &http.Transport{
		DialContext:       new(net.Dialer).DialContext,
		DisableKeepAlives: true, // an open socket would stop the fake clock
	}}
	return srv, redfish.New(redfish.Config{
		Credentials: f.vault, Roots: srv.RootCAs(), Port: int(netip.MustParseAddrPort(srv.Addr()).Port()),
		HTTP: noDialTimeout,
	})
}

// recordingController notes its type for each operation that succeeds.
type recordingController struct {
	power.Controller
	served map[string]string
}

func (c recordingController) record(op string, err error) error {
	if err == nil {
		c.served[op] = fmt.Sprintf("%T", c.Controller)
	}
	return err
}

func (c recordingController) Do(ctx context.Context, bmc power.BMC, a power.Action) error {
	return c.record(string(a), c.Controller.Do(ctx, bmc, a))
}

func (c recordingController) SetBoot(ctx context.Context, bmc power.BMC, b power.Boot) error {
	return c.record("SetBoot", c.Controller.SetBoot(ctx, bmc, b))
}

func (c recordingController) BootOverride(ctx context.Context, bmc power.BMC) (power.Boot, error) {
	b, err := c.Controller.BootOverride(ctx, bmc)
	return b, c.record("Boot", err)
}

// Fallback uses IPMI when Redfish fails.
func TestFallbackToIPMI(t *testing.T) {
	bmc := power.BMC{Name: name, Host: "127.0.0.1"} // each Controller adds its own port
	for _, tt := range []struct {
		name        string
		personality redfishserver.Personality
		closed      bool // Redfish is not reachable
		boot        string
		off         string
	}{
		{"Redfish obeys", redfishserver.Personality{}, false, "*redfish.Controller", "*redfish.Controller"},
		{
			"Redfish has no ForceOff", redfishserver.Personality{ResetTypes: []string{"On"}}, false, "*redfish.Controller",
			"*ipmi.controller",
		},
		{
			"Redfish has no boot override", redfishserver.Personality{NotImplemented: []string{"Boot"}}, false,
			"*ipmi.controller", "*redfish.Controller",
		},
		{
			"Redfish keeps Once as Continuous", redfishserver.Personality{OnceIsContinuous: true}, false, "*ipmi.controller",
			"*redfish.Controller",
		},
		{"Redfish is down", redfishserver.Personality{}, true, "*ipmi.controller", "*ipmi.controller"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			r := newBMCFixture(t, &powertest.Machine{Initial: power.On}, ipmi.Config{})
			srv, first := r.serveRedfish(t, tt.personality)
			if tt.closed {
				require.NoError(t, srv.Close())
			}
			served := map[string]string{}
			ctl := power.Fallback(recordingController{first, served}, recordingController{r.ctl, served})
			synctest.Test(t, func(t *testing.T) {
				require.NoError(t, power.SetBoot(t.Context(), ctl, bmc, power.Boot{Device: power.PXE, EFI: true}))
				require.NoError(t, power.TurnOff(t.Context(), ctl, bmc))
				require.NoError(t, power.TurnOn(t.Context(), ctl, bmc))
			})
			require.Equal(t, tt.boot, served["SetBoot"])
			require.Equal(t, tt.boot, served["Boot"], "read by who wrote it")
			require.Equal(t, tt.off, served["off"])
			require.Equal(t, []power.Action{power.ActionOff, power.ActionOn}, r.machine.RecordedActions())
		})
	}
	t.Run("conforms", func(t *testing.T) {
		r := newBMCFixture(t, &powertest.Machine{Initial: power.On, Delay: 5 * time.Millisecond}, ipmi.Config{})
		_, first := r.serveRedfish(
			t,
			redfishserver.Personality{ResetTypes: []string{"On"}, NotImplemented: []string{"Boot"}},
		)
		synctest.Test(t, func(t *testing.T) {
			powertest.Run(t, powertest.Harness{Controller: power.Fallback(first, r.ctl), BMC: bmc})
		})
	})
}
