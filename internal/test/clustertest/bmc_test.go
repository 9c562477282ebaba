//go:build linux

package clustertest

import (
	"context"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/fakebmc"
	"github.com/ncnkit/lifecycle/power"
)

// chassis is the worker behind a BMC. The firmware tries the network whatever the override says.
type chassis struct {
	lab *netbootLab

	mu           sync.Mutex
	boot         power.Boot
	networkBoots int // power-ons with the override for PXE
}

// addBMC serves IPMI until the test ends, and returns the text of a site file that uses it.
func (l *netbootLab) addBMC(t *testing.T) (c *chassis, site string) {
	c = &chassis{lab: l, boot: power.Boot{Device: power.DeviceNone}}
	bmc, err := fakebmc.Serve(fakebmc.Config{Backend: c, Username: "root", Password: lifecycle.NewSecret("lab")})
	require.NoError(t, err)
	t.Cleanup(func() { bmc.Close() })

	l.writeFile(t, "credentials", `{"bmc/`+bmc.Addr()+`": {"username": "root", "password": "lab"}}`)
	return c, strings.NewReplacer(
		"bmcs: {networkFirst: true}", "bmcs: {firmware: legacy}\ncredentials: credentials",
		"addr: "+workerIP, "addr: "+workerIP+`, bmc: "`+bmc.Addr()+`"`,
	).Replace(readFile(t, l.filePath("site.yaml")))
}

func (c *chassis) countNetworkBoots() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.networkBoots
}

func (c *chassis) SystemUUID(context.Context, power.BMC) (string, error) { return workerUUID, nil }

func (c *chassis) State(context.Context, power.BMC) (power.State, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.lab.n1.machine.hasEnded() {
		return power.Off, nil
	}
	return power.On, nil
}

func (c *chassis) Do(_ context.Context, _ power.BMC, a power.Action) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	switch l := c.lab; {
	case a == power.ActionOff:
		l.n1.machine.kill()
	case a != power.ActionOn:
		return lifecycle.Invalid.Errorf("this chassis knows no %s", a)
	case l.n1.machine.hasEnded():
		l.powerOn(l.system, l.data, l.volume)
		if c.boot.Device == power.PXE {
			c.networkBoots++
		}
		c.boot = power.Boot{Device: power.DeviceNone}
	}
	return nil
}

func (c *chassis) BootOverride(context.Context, power.BMC) (power.Boot, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.boot, nil
}

func (c *chassis) SetBoot(_ context.Context, _ power.BMC, b power.Boot) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.boot = b
	return nil
}

func (*chassis) CheckWritePermitted(context.Context, power.BMC) error { return nil }
