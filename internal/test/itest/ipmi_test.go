package itest_test

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/fakebmc"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/ipmi"
	"github.com/ncnkit/lifecycle/power/powertest"
)

const (
	bmcName     = "x3000c0s7b0"
	bmcUser     = "admin"
	bmcPassword = "testpass"
	boardUUID   = "00112233-4455-4677-8899-aabbccddeeff"
)

// fixedCredential implements [lifecycle.Credentials] with one credential for every name.
type fixedCredential lifecycle.Credential

func (c fixedCredential) Credential(context.Context, string) (lifecycle.Credential, error) {
	return lifecycle.Credential(c), nil
}

func newCredential(user, password string) fixedCredential {
	return fixedCredential{Username: user, Password: lifecycle.NewSecret(password)}
}

// chassis is the script through which ipmi_sim controls its machine. "get NAME…" prints
// "NAME:VALUE", and "set NAME VALUE…" changes the state. A shutdown turns the machine off, and a
// reset has no effect.
const chassis = `#!/bin/sh
set -eu
dir=$1
operation=$2
shift 2
while [ $# -gt 0 ]; do
  what=$1
  shift
  [ "$operation" = get ] || printf '%s %s\n' "$what" "${1-}" >>"$dir/did"
  if [ "$operation" = get ]; then
    printf '%s:%s\n' "$what" "$(cat "$dir/$what")"
    continue
  fi
  case $what in
  shutdown) printf 0 >"$dir/power" ;;
  reset) ;;
  *) printf '%s' "$1" >"$dir/$what" ;;
  esac
  shift
done
`

// ipmiSimulator is OpenIPMI's ipmi_sim with one machine.
type ipmiSimulator struct {
	power.BMC
	dir string // holds the machine's state; the file "did" logs every change
}

// startSimulator starts ipmi_sim with its machine turned off. The GUID is boardUUID in the byte
// order of IPMI v2.0 §20.8.
func startSimulator(t *testing.T) ipmiSimulator {
	t.Helper()
	bin := findProgram(t, "ipmi_sim", "openipmi")
	dir := t.TempDir()

	write := func(name, text string, mode os.FileMode) {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), mode))
	}
	write("chassis.sh", chassis, 0o700)
	write("power", "0", 0o600)
	write("boot", "default", 0o600)
	write("bmc.emu", "mc_setbmc 0x20\nmc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02\nsel_enable 0x20 1000 "+
		"0x0a\nmc_enable 0x20\n", 0o600)
	require.NoError(t, os.Mkdir(filepath.Join(dir, "state"), 0o700))

	for try := range 3 { // the port may be taken in the meantime
		port := freePort(t, "udp")
		write("lan.conf", `name "bmc1"
set_working_mc 0x20
startlan 1
  addr 127.0.0.1 `+port+`
  priv_limit admin
  allowed_auths_callback none md2 md5 straight
  allowed_auths_user none md2 md5 straight
  allowed_auths_operator none md2 md5 straight
  allowed_auths_admin none md2 md5 straight
  guid ffeeddccbbaa99887746554433221100
endlan
chassis_control "`+dir+`/chassis.sh `+dir+`"
startnow false
user 2 true "`+bmcUser+`" "`+bmcPassword+`" admin 10 none md2 md5 straight
`, 0o600)
		p := startProcess(t, fmt.Sprintf("%s/log-%d", dir, try), bin, "-c", dir+"/lan.conf", "-f", dir+"/bmc.emu", "-s",
			dir+"/state", "-n")

		bmc := power.BMC{Name: bmcName, Host: "127.0.0.1:" + port}
		ctl := ipmi.New(ipmi.Config{Credentials: newCredential(bmcUser, bmcPassword), Timeout: 2 * time.Second})
		waitUntil(t, "ipmi_sim responds", func() bool {
			_, err := ctl.State(testContext(t), bmc)
			return err == nil || p.hasExited()
		})
		if !p.hasExited() {
			return ipmiSimulator{bmc, dir}
		}
	}

	t.Fatal("ipmi_sim does not start")
	return ipmiSimulator{}
}

// The client passes the conformance suite against a third-party BMC. ipmi_sim has known deviations:
// it does not support cipher suite 17, a power cycle turns on a machine that is off, a reset of
// such a machine is ignored, and the boot flags are never marked valid.
func TestIPMISimulator(t *testing.T) {
	bmc := startSimulator(t).BMC
	for name, suites := range map[string][]int{"suite 3": {3}, "suite 17, then 3": nil} {
		t.Run(name, func(t *testing.T) {
			ctl := ipmi.New(ipmi.Config{Credentials: newCredential(bmcUser, bmcPassword), CipherSuites: suites})
			powertest.Run(t, powertest.Harness{
				Controller: ctl, BMC: bmc, UUID: boardUUID, Timeout: 4 * time.Second,
				CycleTurnsOn: true, ResetIgnored: true, LosesBoot: true,
			})
		})
	}

	only17 := ipmi.New(ipmi.Config{Credentials: newCredential(bmcUser, bmcPassword), CipherSuites: []int{17}})
	_, err := only17.State(testContext(t), bmc)
	require.Equal(t, lifecycle.Invalid, lifecycle.KindOf(err), "%v", err)
	require.ErrorContains(t, err, "refuses cipher suite 17")
}

func TestIPMISimulatorRefuses(t *testing.T) {
	bmc := startSimulator(t).BMC
	tests := map[string]fixedCredential{
		"wrong password": newCredential(bmcUser, "canary-secret"),
		"no password":    newCredential(bmcUser, ""),
		"unknown user":   newCredential("nobody", bmcPassword),
	}
	for name, who := range tests {
		t.Run(name, func(t *testing.T) {
			ctl := ipmi.New(ipmi.Config{Credentials: who})

			_, err := ctl.State(testContext(t), bmc)
			require.Equal(t, lifecycle.Unauthenticated, lifecycle.KindOf(err), "%v", err)
			require.NotContains(t, err.Error(), "canary")

			err = ctl.Do(testContext(t), bmc, power.ActionOn)
			require.Equal(t, lifecycle.Unauthenticated, lifecycle.KindOf(err), "%v", err)
		})
	}

	state, err := ipmi.New(ipmi.Config{Credentials: newCredential(bmcUser, bmcPassword)}).State(testContext(t), bmc)
	require.NoError(t, err)
	require.Equal(t, power.Off, state)
}

// fakeBMC is a [fakebmc.Server] with its machine and the events that it has reported.
type fakeBMC struct {
	machine *powertest.Machine
	srv     *fakebmc.Server
	host    string
	port    string

	mu   sync.Mutex
	seen []fakebmc.Event
}

func startFakeBMC(t *testing.T, initial power.State) *fakeBMC {
	t.Helper()
	f := &fakeBMC{machine: &powertest.Machine{Initial: initial, UUID: boardUUID}}
	var err error
	f.srv, err = fakebmc.Serve(fakebmc.Config{
		BMC: power.BMC{Name: bmcName}, Backend: f.machine, Username: bmcUser,
		Password: lifecycle.NewSecret(bmcPassword),
		OnEvent: func(e fakebmc.Event) {
			f.mu.Lock()
			defer f.mu.Unlock()
			f.seen = append(f.seen, e)
		},
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, f.srv.Close()) })

	f.host, f.port, err = net.SplitHostPort(f.srv.Addr())
	require.NoError(t, err)
	return f
}

// usedCipherSuites returns the set of cipher suites with which sessions were opened.
func (f *fakeBMC) usedCipherSuites() map[int]bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	used := map[int]bool{}
	for _, e := range f.seen {
		if e.Type == fakebmc.SessionOpened {
			used[e.Suite] = true
		}
	}
	return used
}

// commandOutput runs a client that must succeed, and returns what it printed.
func commandOutput(t *testing.T, path string, args ...string) string {
	t.Helper()
	out, err := exec.CommandContext(testContext(t), path, args...).CombinedOutput()
	require.NoError(t, err, "%s: %s", strings.Join(args, " "), out)
	return strings.TrimSpace(string(out))
}

// ipmitool prints the same output for the fake BMC as for a real one.
func TestIPMIToolOnOurBMC(t *testing.T) {
	tool := findProgram(t, "ipmitool", "ipmitool")
	for _, suite := range []int{3, 17} {
		t.Run(fmt.Sprint("suite ", suite), func(t *testing.T) {
			f := startFakeBMC(t, power.Off)
			common := []string{
				"-I", "lanplus", "-H", f.host, "-p", f.port, "-U", bmcUser, "-P", bmcPassword, "-C", fmt.Sprint(suite),
			}
			ipmitool := func(words string) string {
				t.Helper()
				return commandOutput(t, tool, append(common[:len(common):len(common)], strings.Fields(words)...)...)
			}

			require.Regexp(t, `(?m)^System Power +: off$`, ipmitool("chassis status"))
			require.Regexp(t, `(?m)^System GUID +: `+boardUUID+`$`, ipmitool("mc guid smbios"))
			require.Equal(t, "Chassis Power Control: Up/On", ipmitool("power on"))
			require.Equal(t, "Chassis Power is on", ipmitool("power status"))
			require.Equal(t, "Chassis Power Control: Cycle", ipmitool("power cycle"))
			require.Equal(t, "Chassis Power Control: Reset", ipmitool("power reset"))
			require.Equal(t, "Chassis Power Control: Soft", ipmitool("power soft"))
			require.Equal(t, "Chassis Power is off", ipmitool("power status"))
			require.Equal(t, "Chassis Power Control: Down/Off", ipmitool("power off"))

			require.Empty(t, ipmitool("raw 0x00 0x08 0x03 0x08"))
			require.Contains(t, ipmitool("chassis bootparam get 3"), "Boot parameter data: 08")
			require.Contains(t, ipmitool("chassis bootdev pxe options=efiboot,persistent"), "Set Boot Device to pxe")
			got := ipmitool("chassis bootparam get 5")
			require.Contains(t, got, "Boot parameter data: e004000000")
			require.Contains(t, got, "Boot parameter 5 is valid/unlocked")
			require.Contains(t, got, "Options apply to all future boots")
			require.Contains(t, got, "BIOS EFI boot")
			require.Contains(t, got, "Force PXE")
			kept, err := f.machine.BootOverride(testContext(t), power.BMC{})
			require.NoError(t, err)
			require.Equal(t, power.Boot{Device: power.PXE, EFI: true, Persistent: true}, kept)

			require.Empty(t, cmp.Diff([]power.Action{
				power.ActionOn, power.ActionCycle, power.ActionReset, power.ActionSoftOff, power.ActionOff,
			}, f.machine.RecordedActions()))
			require.Equal(t, map[int]bool{suite: true}, f.usedCipherSuites())
			require.Zero(t, f.srv.SessionCount(), "every session was closed")

			out, err := exec.CommandContext(testContext(t), tool, append(common, "power", "cycle")...).CombinedOutput()
			require.Error(t, err, "a cycle of a machine that is off")
			require.Contains(t, string(out), "Command not supported in present state")
		})
	}

	t.Run("wrong password", func(t *testing.T) {
		f := startFakeBMC(t, power.On)

		out, err := exec.CommandContext(testContext(t), tool, "-I", "lanplus", "-H", f.host, "-p", f.port,
			"-U", bmcUser, "-P", "wrong", "-C", "17", "power", "off").CombinedOutput()

		require.Error(t, err)
		require.Contains(t, string(out), "Unable to establish IPMI v2 / RMCP+ session")
		require.Empty(t, f.machine.RecordedActions())
	})
}

// ipmitool reads the boot override that our client has written.
func TestIPMIToolReadsWhatWeWrote(t *testing.T) {
	tool := findProgram(t, "ipmitool", "ipmitool")
	f := startFakeBMC(t, power.On)
	ctl := ipmi.New(ipmi.Config{Credentials: newCredential(bmcUser, bmcPassword)})
	bmc := power.BMC{Name: bmcName, Host: f.srv.Addr()}

	tests := map[string]struct {
		boot     power.Boot
		wantData string
	}{
		"UEFI PXE":             {power.Boot{Device: power.PXE, EFI: true}, "a004000000"},
		"persistent UEFI disk": {power.Boot{Device: power.Disk, EFI: true, Persistent: true}, "e008000000"},
		"legacy PXE":           {power.Boot{Device: power.PXE}, "8004000000"},
		"no override":          {power.Boot{Device: power.DeviceNone}, "0000000000"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			require.NoError(t, power.SetBoot(testContext(t), ctl, bmc, tt.boot))

			got := commandOutput(t, tool, "-I", "lanplus", "-H", f.host, "-p", f.port, "-U", bmcUser, "-P", bmcPassword,
				"-C", "17", "chassis", "bootparam", "get", "5")
			require.Contains(t, got, "Boot parameter data: "+tt.wantData)
		})
	}
}

func TestFreeIPMIOnOurBMC(t *testing.T) {
	tool := findProgram(t, "ipmipower", "freeipmi-tools")
	for _, suite := range []int{3, 17} {
		t.Run(fmt.Sprint("suite ", suite), func(t *testing.T) {
			f := startFakeBMC(t, power.On)
			ipmipower := func(flags ...string) string {
				t.Helper()
				return commandOutput(t, tool, append([]string{
					"-D", "LAN_2_0", "-h", f.srv.Addr(), "-u", bmcUser, "-p", bmcPassword, "-I", fmt.Sprint(suite),
				}, flags...)...)
			}

			require.Equal(t, f.host+": on", ipmipower("--stat"))
			require.Equal(t, f.host+": ok", ipmipower("--off"))
			require.Equal(t, f.host+": off", ipmipower("--stat"))
			require.Equal(t, f.host+": ok", ipmipower("--on", "--wait-until-on"))

			require.Empty(t, cmp.Diff([]power.Action{power.ActionOff, power.ActionOn}, f.machine.RecordedActions()))
			require.Equal(t, map[int]bool{suite: true}, f.usedCipherSuites())
		})
	}
}
