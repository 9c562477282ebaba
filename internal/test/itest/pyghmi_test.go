package itest_test

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/ipmi"
	"github.com/ncnkit/lifecycle/power/powertest"
)

// pyghmiOnLoopback runs pyghmi's program fakebmc, which has no option for its address, and would
// listen on all with a known password.
const pyghmiOnLoopback = `
from pyghmi.cmd import fakebmc
from pyghmi.ipmi.private.serversession import IpmiServer
init = IpmiServer.__init__
IpmiServer.__init__ = lambda self, users, port: init(self, users, port, address="::ffff:127.0.0.1")
fakebmc.main()
`

// pyghmi is also the server of VirtualBMC. It grants every session with suite 3, has no cycle,
// ignores a reset, and keeps only the device of a boot override.
func TestPyghmi(t *testing.T) {
	findProgram(t, "fakebmc", "python3-pyghmi")
	port := freePort(t, "udp")
	p := startProcess(t, filepath.Join(t.TempDir(), "log"), "/usr/bin/python3", "-c", pyghmiOnLoopback, "--port", port)
	bmc := power.BMC{Name: bmcName, Host: "127.0.0.1:" + port}
	login := newCredential("admin", "password")
	waitUntil(t, "pyghmi responds", func() bool {
		_, err := ipmi.New(ipmi.Config{Credentials: login, CipherSuites: []int{3}}).State(testContext(t), bmc)
		return err == nil || p.hasExited()
	})
	require.False(t, p.hasExited(), "pyghmi has ended")

	powertest.Run(t, powertest.Harness{
		Controller: ipmi.New(ipmi.Config{Credentials: login}), BMC: bmc, Timeout: 4 * time.Second,
		NoCycle: true, ResetIgnored: true, LosesEFI: true, LosesPersist: true,
	})

	_, err := ipmi.New(ipmi.Config{Credentials: login, CipherSuites: []int{17}}).State(testContext(t), bmc)
	require.ErrorIs(t, err, lifecycle.Invalid)
}
