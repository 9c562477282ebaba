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
	const viaRedfish, viaIPMI = "*redfish.Controller", "*ipmi.controller"
	bmc := power.BMC{Name: bmcName, Host: "127.0.0.1"} // each Controller adds its own port
	tests := []struct {
		name        string
		personality redfishserver.Personality
		closed      bool   // Redfish is not reachable
		boot        string // the controller that writes the boot override
		off         string // the controller that turns the machine off
	}{
		{name: "Redfish obeys", personality: redfishserver.Personality{}, boot: viaRedfish, off: viaRedfish},
		{
			name:        "Redfish has no ForceOff",
			personality: redfishserver.Personality{ResetTypes: []string{"On"}},
			boot:        viaRedfish,
			off:         viaIPMI,
		},
		{
			name:        "Redfish has no boot override",
			personality: redfishserver.Personality{NotImplemented: []string{"Boot"}},
			boot:        viaIPMI,
			off:         viaRedfish,
		},
		{
			name:        "Redfish keeps Once as Continuous",
			personality: redfishserver.Personality{OnceIsContinuous: true},
			boot:        viaIPMI,
			off:         viaRedfish,
		},
		{
			name:        "Redfish is down",
			personality: redfishserver.Personality{},
			closed:      true,
			boot:        viaIPMI,
			off:         viaIPMI,
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			f := newBMCFixture(t, &powertest.Machine{Initial: power.On}, ipmi.Config{})
			srv, first := f.serveRedfish(t, tt.personality)
			if tt.closed {
				require.NoError(t, srv.Close())
			}
			served := map[string]string{}
			ctl := power.Fallback(recordingController{first, served}, recordingController{f.ctl, served})

			synctest.Test(t, func(t *testing.T) {
				require.NoError(t, power.SetBoot(t.Context(), ctl, bmc, power.Boot{Device: power.PXE, EFI: true}))
				require.NoError(t, power.TurnOff(t.Context(), ctl, bmc))
				require.NoError(t, power.TurnOn(t.Context(), ctl, bmc))
			})

			require.Equal(t, tt.boot, served["SetBoot"])
			require.Equal(t, tt.boot, served["Boot"], "the override is read through the controller that wrote it")
			require.Equal(t, tt.off, served["off"])
			require.Equal(t, []power.Action{power.ActionOff, power.ActionOn}, f.machine.RecordedActions())
		})
	}

	t.Run("conforms", func(t *testing.T) {
		f := newBMCFixture(t, &powertest.Machine{Initial: power.On, Delay: 5 * time.Millisecond}, ipmi.Config{})
		limited := redfishserver.Personality{ResetTypes: []string{"On"}, NotImplemented: []string{"Boot"}}
		_, first := f.serveRedfish(t, limited)

		synctest.Test(t, func(t *testing.T) {
			powertest.Run(t, powertest.Harness{Controller: power.Fallback(first, f.ctl), BMC: bmc})
		})
	})
}
