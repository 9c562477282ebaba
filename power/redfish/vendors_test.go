package redfish_test

import (
	"bytes"
	"cmp"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/redfishserver"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/powertest"
	"github.com/ncnkit/lifecycle/power/redfish"
)

var pxe = power.Boot{Device: power.PXE, EFI: true}

const vendorSerial = "MXQ0123456"

// vendorBMC is a BMC without a network, for tests in testing/synctest.
type vendorBMC struct {
	*redfishserver.Server
	bmc   power.BMC
	hangs string // a path that never responds
}

func newVendorBMC(t *testing.T, backend power.Controller, bmc power.BMC, p redfishserver.Personality) *vendorBMC {
	t.Helper()
	srv, err := redfishserver.New(redfishserver.Config{
		BMC: bmc, Backend: backend, Username: user, Password: lifecycle.NewSecret(password), Personality: p,
		Serial: vendorSerial,
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, srv.Close()) })
	return &vendorBMC{Server: srv, bmc: bmc}
}

func (v *vendorBMC) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.URL.Path == v.hangs {
		<-r.Context().Done()
		return nil, r.Context().Err()
	}
	w := httptest.NewRecorder()
	v.ServeHTTP(w, r.Clone(r.Context()))
	return w.Result(), nil
}

// newController returns a Controller that has not talked to the BMC yet, like that of a new
// process.
func (v *vendorBMC) newController() power.Controller {
	return redfish.New(redfish.Config{
		HTTP: &http.Client{Transport: v}, Systems: map[string]string{v.bmc.Name: vendorSerial},
		Credentials: &countingCredentials{},
	})
}

// withVendor runs f with a running machine behind such a BMC.
func withVendor(t *testing.T, p redfishserver.Personality, f func(*testing.T, *vendorBMC, *powertest.Machine)) {
	synctest.Test(t, func(t *testing.T) {
		m := &powertest.Machine{Initial: power.On}
		f(t, newVendorBMC(t, m, power.BMC{Name: bmcName, Host: "10.1.0.7"}, p), m)
	})
}

// busyPersonality refuses the matching requests for 90 seconds, with this status and message ID.
func busyPersonality(match string, status int, id string) redfishserver.Personality {
	return redfishserver.Personality{
		Busy: redfishserver.BusyResponse{Match: match, For: 90 * time.Second, Status: status, MessageID: id},
	}
}

func TestRebuildBehindVendors(t *testing.T) {
	ilo4 := busyPersonality(`"On"`, 400, "iLO.0.10.InvalidOperationForSystemState")
	ilo4.Busy.ILO4 = true
	tests := map[string]redfishserver.Personality{
		"control":                    {},
		"no firmware mode":           {NoMode: true},
		"iLO 4 not ready after off":  ilo4,
		"iLO 5 not ready after off":  busyPersonality(`"On"`, 400, "iLO.2.15.InvalidOperationForSystemState"),
		"iDRAC 9 not ready":          busyPersonality(`"On"`, 500, "IDRAC.2.7.SYS518"),
		"iDRAC 10 conflict":          busyPersonality(`"On"`, 409, "Base.1.18.ActionParameterValueConflict"),
		"iDRAC 10 settings only":     {WantsSettings: true},
		"settings take no overrides": {ReadOnlySettings: true},
		"wants If-Match":             {WantsIfMatch: true},
		"no target None":             {RejectsTargetNone: true},
		"GPU board":                  {GPUBoard: true},
	}
	for name, p := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var violations []string
				if p.WantsSettings {
					violations = []string{
						"I16 broken: ncn-w001 is erased, and its BMC has never accepted a boot override",
					}
				}
				cluster := rig.NewClusterWithViolations(t, fakes.Layout{Workers: 3},
					"the fakes cannot see an override that waits in a settings object", violations...)
				machine := cluster.Machine("ncn-w001")
				site := cluster.Site()
				site.Power = newVendorBMC(t, cluster.Power(),
					power.BMC{Name: strings.TrimSuffix(machine.XName(), "n0"), Host: machine.BMC()}, p).newController()

				require.NoError(t, ncn.Rebuild(t.Context(), site.Host("ncn-w001"), ncn.Worker))
			})
		})
	}
}

// An iLO refuses an override during the machine's self-test, and other BMCs have similar busy
// periods.
func TestOverrideWaitsForPOST(t *testing.T) {
	tests := []redfishserver.Personality{
		busyPersonality("PATCH", 400, "iLO.2.37.UnableToModifyDuringSystemPOST"),
		busyPersonality("PATCH", 400, "Base.1.18.ResourceInStandby"),
		busyPersonality("PATCH", 500, "IDRAC.2.7.SYS518"), busyPersonality("PATCH", 409, "Vendor.1.0.Unlisted"),
		busyPersonality("", 400, "IDRAC.1.6.SWC0700"),
	}
	for _, p := range tests {
		t.Run(p.Busy.MessageID, func(t *testing.T) {
			withVendor(t, p, func(t *testing.T, v *vendorBMC, m *powertest.Machine) {
				require.NoError(t, power.SetBoot(t.Context(), v.newController(), v.bmc, pxe))

				kept, err := m.BootOverride(t.Context(), v.bmc)
				require.NoError(t, err)
				require.Equal(t, pxe, kept)
			})
		})
	}

	t.Run("other refusals are final", func(t *testing.T) {
		p := busyPersonality("PATCH", 400, "Base.1.8.PropertyUnknown")
		withVendor(t, p, func(t *testing.T, v *vendorBMC, _ *powertest.Machine) {
			require.ErrorIs(t, power.SetBoot(t.Context(), v.newController(), v.bmc, pxe), lifecycle.Invalid)
		})
	})
}

// If the BMC keeps refusing a shutdown, force is used after the grace period, and not before.
func TestRefusedShutdownIsForced(t *testing.T) {
	p := busyPersonality("GracefulShutdown", 400, "iLO.2.15.InvalidOperationForSystemState")
	withVendor(t, p, func(t *testing.T, v *vendorBMC, m *powertest.Machine) {
		began := time.Now()

		require.NoError(t, power.TurnOff(t.Context(), v.newController(), v.bmc,
			power.WithSoftShutdownFirst(time.Minute)))

		require.Equal(t, actionList(power.ActionOff), m.RecordedActions())
		require.Greater(t, time.Since(began), time.Minute)
	})
}

// A new process turns a machine on whose GPU board does not respond.
func TestSilentGPUBoard(t *testing.T) {
	p := redfishserver.Personality{GPUBoard: true}
	tests := map[string]string{"board fails": "", "board hangs": "/redfish/v1/Systems/HGX_Baseboard_0"}
	for name, hangs := range tests {
		t.Run(name, func(t *testing.T) {
			withVendor(t, p, func(t *testing.T, v *vendorBMC, _ *powertest.Machine) {
				require.NoError(t, power.TurnOff(t.Context(), v.newController(), v.bmc))
				v.hangs = hangs

				require.NoError(t, power.TurnOn(t.Context(), v.newController(), v.bmc))
			})
		})
	}

	t.Run("machine hangs", func(t *testing.T) {
		withVendor(t, p, func(t *testing.T, v *vendorBMC, _ *powertest.Machine) {
			v.hangs = "/redfish/v1/Systems/1"

			_, err := v.newController().State(t.Context(), v.bmc)

			require.ErrorIs(t, err, lifecycle.Unavailable, "the board does not stand in for a silent machine")
		})
	})
}

func TestClearWithoutTargetNone(t *testing.T) {
	p := redfishserver.Personality{RejectsTargetNone: true}
	withVendor(t, p, func(t *testing.T, v *vendorBMC, _ *powertest.Machine) {
		require.NoError(t, power.SetBoot(t.Context(), v.newController(), v.bmc, pxe))

		err := power.SetBoot(t.Context(), v.newController(), v.bmc, power.Boot{Device: power.DeviceNone})

		require.NoError(t, err)
	})
}

// Cray EX blades call the clean shutdown "Off".
func TestBladeShutsDownCleanly(t *testing.T) {
	blade := redfishserver.Personality{ResetTypes: []string{"On", "ForceOff", "Off"}}
	withVendor(t, blade, func(t *testing.T, v *vendorBMC, m *powertest.Machine) {
		require.NoError(t, power.TurnOff(t.Context(), v.newController(), v.bmc,
			power.WithSoftShutdownFirst(time.Minute)))

		require.Equal(t, actionList(power.ActionSoftOff), m.RecordedActions())
	})
}

func TestAbsentPropertyIsUnknown(t *testing.T) {
	const enabled, target = `"BootSourceOverrideEnabled":"Once"`, `"BootSourceOverrideTarget":"Pxe"`
	tests := map[string]struct {
		mode        string
		matchesUEFI bool
	}{
		"mode is absent": {matchesUEFI: true},
		"mode is null":   {mode: `,"BootSourceOverrideMode":null`, matchesUEFI: true},
		"mode is Legacy": {mode: `,"BootSourceOverrideMode":"Legacy"`, matchesUEFI: false},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			kept, _, ok := redfish.DecodeSystem([]byte(`{"Boot":{` + enabled + "," + target + tt.mode + `}}`))

			require.True(t, ok)
			require.Equal(t, tt.matchesUEFI, kept.Matches(pxe))
		})
	}

	t.Run("enabled is absent", func(t *testing.T) {
		_, _, ok := redfish.DecodeSystem([]byte(`{"Boot":{` + target + `}}`))

		require.False(t, ok, "the override may or may not be enabled")
	})

	t.Run("no reset types are listed", func(t *testing.T) {
		p := redfishserver.Personality{ResetTypes: []string{}}
		withVendor(t, p, func(t *testing.T, v *vendorBMC, _ *powertest.Machine) {
			err := v.newController().Do(t.Context(), v.bmc, power.ActionOff)

			require.ErrorContains(t, err, "400", "an empty list forbids nothing: the BMC decides")
		})
	})
}

// rebuildBehind rebuilds a worker whose BMC has the personality and the override earlier, and
// returns the override afterwards.
func rebuildBehind(t *testing.T, p redfishserver.Personality, earlier power.Boot) power.Boot {
	cluster := fakes.NewCluster(t, fakes.Layout{Workers: 3})
	machine := cluster.Machine("ncn-w001")
	site := cluster.Site()
	bmc := power.BMC{Name: strings.TrimSuffix(machine.XName(), "n0"), Host: machine.BMC()}
	require.NoError(t, cluster.Power().SetBoot(t.Context(), bmc, earlier))
	site.Power = newVendorBMC(t, cluster.Power(), bmc, p).newController()

	require.NoError(t, ncn.Rebuild(t.Context(), site.Host(machine.Name()), ncn.Worker))

	kept, err := cluster.Power().BootOverride(t.Context(), bmc)
	require.NoError(t, err)
	return kept
}

func TestBMCThatWantsAllThreeBootProperties(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		none := power.Boot{Device: power.DeviceNone}
		require.Equal(t, none, rebuildBehind(t, redfishserver.Personality{WantsAllProperties: true}, none))
	})
}

func TestOverrideThatBecomesContinuousIsUndoneAfterTheBoot(t *testing.T) {
	for _, earlier := range []power.Boot{{Device: power.DeviceNone}, {Device: "cdrom", EFI: true, Persistent: true}} {
		t.Run(earlier.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				require.Equal(t, earlier, rebuildBehind(t, redfishserver.Personality{OnceIsContinuous: true}, earlier))
			})
		})
	}
}

// modeResetter is a BMC that resets the mode when a PATCH leaves it out, as some of Supermicro do
// (DMTF/Redfishtool, issue 106).
type modeResetter struct {
	*vendorBMC
	mode string
}

func (m *modeResetter) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Method != http.MethodPatch {
		return m.vendorBMC.RoundTrip(r)
	}

	var sent bytes.Buffer
	r = r.Clone(r.Context())
	r.Body = io.NopCloser(io.TeeReader(r.Body, &sent))
	response, err := m.vendorBMC.RoundTrip(r)

	var patch struct{ Boot map[string]string }
	if err == nil && response.StatusCode == http.StatusNoContent && json.Unmarshal(sent.Bytes(), &patch) == nil {
		m.mode = cmp.Or(patch.Boot["BootSourceOverrideMode"], "reset")
	}
	return response, err
}

func TestClearingAnOverrideKeepsTheMode(t *testing.T) {
	for name, p := range map[string]redfishserver.Personality{
		"standard":                  {},
		"refuses the target None":   {RejectsTargetNone: true},
		"wants all properties":      {WantsAllProperties: true},
		"wants the settings object": {WantsSettings: true},
	} {
		t.Run(name, func(t *testing.T) {
			withVendor(t, p, func(t *testing.T, v *vendorBMC, _ *powertest.Machine) {
				bmc := &modeResetter{vendorBMC: v}
				client := &http.Client{Transport: bmc}
				ctl := redfish.New(redfish.Config{HTTP: client, Credentials: &countingCredentials{}})

				for _, mode := range []string{"UEFI", "Legacy"} {
					for _, b := range []power.Boot{{Device: power.PXE, EFI: mode == "UEFI"}, {Device: power.DeviceNone}} {
						require.NoError(t, power.SetBoot(t.Context(), ctl, v.bmc, b))
						require.Equal(t, mode, bmc.mode, "after %v", b)
					}
				}
			})
		})
	}
}
