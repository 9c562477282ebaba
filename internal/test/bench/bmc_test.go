package bench_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/pprof"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/fakebmc"
	"github.com/ncnkit/lifecycle/internal/fakemodel/redfishserver"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/ipmi"
	"github.com/ncnkit/lifecycle/power/powertest"
	"github.com/ncnkit/lifecycle/power/redfish"
)

var profile = flag.String("bench.profile", "",
	"file for a processor profile of what is ours: of TestRepeatedSweep or TestBackup")

const (
	bmcs        = 200
	bmcSuite    = 17
	bmcUser     = "admin"
	bmcPassword = "benchmark"
	ipmiPort    = "6230"
	sweeps      = 25 // in each round
)

// bmcList holds the addresses that the server process prints and the client process reads.
type bmcList struct {
	IPMI    []string          // addresses
	Redfish map[string]string // address to the fingerprint of the certificate
}

// sweepTimes holds the duration of each sweep, in milliseconds.
type sweepTimes struct{ IPMI, Redfish []float64 }

// bmcHost returns a separate loopback address for each BMC, so that all can use the same port.
func bmcHost(i int) string { return fmt.Sprintf("127.0.9.%d", i+1) }

// serveBMCs serves BMCs whose machines are on, until standard input ends.
func serveBMCs() error {
	list := bmcList{Redfish: map[string]string{}}
	machine := &powertest.Machine{Initial: power.On}
	var previous *redfishserver.Server
	for i := range bmcs {
		bmc := power.BMC{Name: fmt.Sprintf("x3000c0s%db0", i)}
		srv, err := fakebmc.Serve(fakebmc.Config{
			Addr: bmcHost(i) + ":" + ipmiPort, BMC: bmc, Backend: machine, Username: bmcUser,
			Password: lifecycle.NewSecret(bmcPassword),
		})
		if err != nil {
			return err
		}
		defer srv.Close()
		list.IPMI = append(list.IPMI, srv.Addr())

		config := redfishserver.Config{
			BMC: bmc, Backend: machine, Username: bmcUser, Password: lifecycle.NewSecret(bmcPassword),
		}
		if previous != nil {
			config.Certificate = previous.Certificate() // making 200 takes longer than all sweeps
		}
		rf, err := redfishserver.Serve(config)
		if err != nil {
			return err
		}
		defer rf.Close()
		previous = rf
		list.Redfish[rf.Addr()] = rf.Fingerprint()
	}

	if err := json.NewEncoder(os.Stdout).Encode(list); err != nil {
		return err
	}
	_, _ = io.Copy(io.Discard, os.Stdin)
	return nil
}

// bmcLogin implements [lifecycle.Credentials] with one credential for all BMCs.
type bmcLogin struct{}

func (bmcLogin) Credential(context.Context, string) (lifecycle.Credential, error) {
	return lifecycle.Credential{Username: bmcUser, Password: lifecycle.NewSecret(bmcPassword)}, nil
}

// sweepPowerStates repeatedly queries all BMCs at once, and prints the duration of each sweep.
func sweepPowerStates() error {
	var list bmcList
	if err := json.NewDecoder(os.Stdin).Decode(&list); err != nil {
		return err
	}

	if *profile != "" {
		f, err := os.Create(*profile)
		if err != nil {
			return err
		}
		defer f.Close()
		if err := pprof.StartCPUProfile(f); err != nil {
			return err
		}
		defer pprof.StopCPUProfile()
	}

	var got sweepTimes
	var err error
	ipmiClient := ipmi.New(ipmi.Config{Credentials: bmcLogin{}, CipherSuites: []int{bmcSuite}})
	got.IPMI, err = timeSweeps(ipmiClient, list.IPMI)
	if err != nil {
		return err
	}

	pins := map[string][]string{}
	hosts := []string{}
	for host, pin := range list.Redfish {
		pins[host] = []string{pin}
		hosts = append(hosts, host)
	}
	ctl := redfish.New(redfish.Config{Credentials: bmcLogin{}, Pins: pins})
	got.Redfish, err = timeSweeps(ctl, hosts)
	if err := errors.Join(err, ctl.Close()); err != nil {
		return err
	}

	return json.NewEncoder(os.Stdout).Encode(got)
}

func timeSweeps(ctl power.Controller, hosts []string) (ms []float64, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	for range sweeps {
		errs := make([]error, len(hosts))
		var wg sync.WaitGroup
		began := time.Now()
		for i, host := range hosts {
			wg.Go(func() {
				state, err := ctl.State(ctx, power.BMC{Host: host})
				if err == nil && state != power.On {
					err = fmt.Errorf("%s is %s", host, state)
				}
				errs[i] = err
			})
		}
		wg.Wait()

		ms = append(ms, time.Since(began).Seconds()*1000)
		if err := errors.Join(errs...); err != nil {
			return nil, err
		}
	}
	return ms, nil
}

// TestSweep compares programs that read the power state of the same 200 fake BMCs over IPMI:
// powerstate, FreeIPMI's ipmipower, and ipmitool with 32 processes at a time. Each sweep starts a
// new process, which logs in to every BMC with the same cipher suite.
func TestSweep(t *testing.T) {
	ipmipower, ipmitool := findProgram(t, "ipmipower"), findProgram(t, "ipmitool")
	powerstate := filepath.Join(t.TempDir(), "powerstate")
	runProgram(t, nil, "go", "build", "-o", powerstate, "./powerstate")

	addrs := startBMCs(t).IPMI
	var hosts []string
	for i := range bmcs {
		hosts = append(hosts, bmcHost(i))
	}
	suite := fmt.Sprint(bmcSuite)
	login := []string{"-u", bmcUser, "-p", bmcPassword, "-I", suite}

	for range *rounds {
		var ours, peer sweepCosts
		for range sweeps {
			ours.measure(t, "", powerstate, slices.Concat(login, addrs)...)
			peer.measure(t, "", ipmipower,
				slices.Concat(login, []string{"-D", "LAN_2_0", "-h", strings.Join(addrs, ","), "--stat"})...)
		}
		var tool sweepCosts
		tool.measure(t, strings.Join(hosts, "\n"), "xargs", "-P32", "-I{}", ipmitool, "-I", "lanplus", "-H", "{}",
			"-p", ipmiPort, "-U", bmcUser, "-P", bmcPassword, "-C", suite, "power", "status")

		t.Logf("sweep of %d BMCs: powerstate %v; ipmipower %v; ipmitool %v", bmcs, ours, peer, tool)
		t.Logf("sweep of %d BMCs: %.2f times the duration of ipmipower, %.2f times its CPU; load %s", bmcs,
			medianOf(ours.wall)/medianOf(peer.wall), medianOf(ours.cpu)/medianOf(peer.cpu), readLoadAverage())
	}
}

// sweepCosts has the milliseconds of a program's runs, from the start of the process to its end.
type sweepCosts struct{ wall, cpu []float64 }

// measure runs a program that must report each BMC as on.
func (c *sweepCosts) measure(t *testing.T, stdin, name string, args ...string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Stdin = strings.NewReader(stdin)

	began := time.Now()
	out, err := cmd.CombinedOutput()
	c.wall = append(c.wall, time.Since(began).Seconds()*1000)

	require.NoError(t, err, "%s", out)
	require.Equal(t, bmcs, strings.Count(string(out), " on\n"), "%s", out)
	c.cpu = append(c.cpu, (cmd.ProcessState.UserTime()+cmd.ProcessState.SystemTime()).Seconds()*1000)
}

func (c sweepCosts) String() string {
	return fmt.Sprintf("%.0f ms, %.0f ms of CPU", medianOf(c.wall), medianOf(c.cpu))
}

// TestRepeatedSweep measures a service that sweeps again and again. No peer does the same work.
func TestRepeatedSweep(t *testing.T) {
	list, err := json.Marshal(startBMCs(t))
	require.NoError(t, err)
	for range *rounds {
		var got sweepTimes
		out := runProgram(t, bytes.NewReader(list), os.Args[0], "-bench.role=sweep", "-bench.profile="+*profile)
		require.NoError(t, json.Unmarshal(out, &got))
		t.Logf("sweep of %d BMCs by a running process: IPMI %.0f ms; Redfish %.0f ms, and %.0f ms the first time",
			bmcs, medianOf(got.IPMI[1:]), medianOf(got.Redfish[1:]), got.Redfish[0])
	}
}

func startBMCs(t *testing.T) (list bmcList) {
	t.Helper()
	server := exec.Command(os.Args[0], "-bench.role=serve-bmcs")
	server.Stderr = os.Stderr
	stdin, err := server.StdinPipe()
	require.NoError(t, err)
	stdout, err := server.StdoutPipe()
	require.NoError(t, err)

	require.NoError(t, server.Start())
	t.Cleanup(func() {
		require.NoError(t, stdin.Close())
		require.NoError(t, server.Wait())
	})

	require.NoError(t, json.NewDecoder(stdout).Decode(&list))
	require.Len(t, list.IPMI, bmcs)
	return list
}

// findProgram returns the path of a program, or skips the test if it is not installed.
func findProgram(t *testing.T, name string) string {
	t.Helper()
	for _, dir := range []string{"", "/usr/sbin/", "/sbin/"} {
		if path, err := exec.LookPath(dir + name); err == nil {
			return path
		}
	}
	t.Skipf("SKIPPED %s: run `bash internal/test/itest/install.sh` from the root of the repository", name)
	return ""
}

// runProgram runs a program to its end, and returns what it printed.
func runProgram(t *testing.T, stdin io.Reader, name string, args ...string) []byte {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), name, args...)
	var stderr bytes.Buffer
	cmd.Stdin, cmd.Stderr = stdin, &stderr
	out, err := cmd.Output()
	require.NoError(t, err, "%s%s", out, &stderr)
	return out
}

func medianOf(all []float64) float64 {
	sorted := slices.Sorted(slices.Values(all))
	return sorted[len(sorted)/2]
}

// readLoadAverage returns the one-minute load average.
func readLoadAverage() string {
	text, _ := os.ReadFile("/proc/loadavg")
	first, _, _ := strings.Cut(string(text), " ")
	return first
}
