package sitefile

import (
	"context"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/crus/bos"
	"github.com/ncnkit/lifecycle/crus/direct"
	"github.com/ncnkit/lifecycle/crus/hsm"
	"github.com/ncnkit/lifecycle/crus/slurm"
	"github.com/ncnkit/lifecycle/power"
)

// Compute says how compute nodes are booted and checked; see docs/guides/slurm.md. The scripts run
// where scontrol runs, with the node's name in $NODE. Without Reboot and Power, BOS boots the
// nodes.
type Compute struct {
	Reboot string `json:"reboot,omitempty"` // script that selects $IMAGE and, without Power, reboots
	Power  bool   `json:"power,omitempty"`  // turn nodes off and on through nodes.<name>.bmc
	// BootDevice is pxe, disk or none: see direct.Config. It needs Power.
	BootDevice power.Device `json:"bootDevice,omitempty"`
	// Images are written to BSS before Reboot and Power. They need the gateway.
	Images map[string]direct.Image `json:"images,omitempty"`

	Image  string `json:"image,omitempty"`  // script that prints the name of the running image
	Health string `json:"health,omitempty"` // script that fails for a node that must not take jobs

	SkipValidation bool `json:"skipValidation,omitempty"` // accept templates about which BOS warns

	// See crus.Session for these times and their defaults.
	DrainTimeout lifecycle.Duration `json:"drainTimeout,omitzero"`
	BootTimeout  lifecycle.Duration `json:"bootTimeout,omitzero"`
	ReadyTimeout lifecycle.Duration `json:"readyTimeout,omitzero"`
	HealthGrace  lifecycle.Duration `json:"healthGrace,omitzero"`
	Settle       lifecycle.Duration `json:"settle,omitzero"`
}

func (c Compute) bootsWithoutBOS() bool { return c.Reboot != "" || c.Power }

// isComputeOnly reports whether the file describes a Slurm cluster without management nodes.
func (f *File) isComputeOnly() bool {
	return f.Gateway == "" && f.Inventory == "" && f.Compute.bootsWithoutBOS()
}

func (f *File) validateComputeSettings(errs *fieldErrors) {
	c := f.Compute
	if !c.bootsWithoutBOS() && f.Gateway == "" && f.Slurm+c.Image+c.Health != "" {
		errs.add(
			"compute.reboot is missing: give a script such as scontrol reboot $NODE, or set compute.power or gateway")
	}
	errs.addInvalidScript("compute.reboot", c.Reboot)
	errs.addInvalidScript("compute.image", c.Image)
	errs.addInvalidScript("compute.health", c.Health)
	canSetImages := f.Gateway != "" && c.bootsWithoutBOS()
	if len(c.Images) > 0 && !canSetImages {
		errs.add("compute.images needs a gateway with BSS, and compute.power or compute.reboot")
	}
	if c.Power && !f.hasBMCs() {
		errs.add("compute.power needs the address of each BMC: set nodes.<name>.bmc")
	}

	switch {
	case c.BootDevice == "":
	case !slices.Contains([]power.Device{power.PXE, power.Disk, power.DeviceNone}, c.BootDevice):
		errs.add("compute.bootDevice must be pxe, disk or none")
	case !c.Power:
		errs.add("compute.bootDevice needs the BMCs: set compute.power")
	case c.BootDevice == power.Disk && len(c.Images) > 0:
		errs.add("compute.images needs a network boot: remove compute.bootDevice")
	}

	if c.HealthGrace != 0 && c.Image+c.Health == "" {
		errs.add("compute.healthGrace needs a check: set compute.health")
	}
	errs.addNegative("compute", map[string]lifecycle.Duration{
		"drainTimeout": c.DrainTimeout, "bootTimeout": c.BootTimeout, "readyTimeout": c.ReadyTimeout,
		"healthGrace": c.HealthGrace, "settle": c.Settle,
	})
}

// configureComputeUpgrades creates the clients for compute node upgrades, if the file configures
// them.
func (s *Site) configureComputeUpgrades() {
	f, c := s.File, s.File.Compute
	if f.Slurm == "" && !c.bootsWithoutBOS() {
		return
	}

	shell := direct.Shell{Runner: localRunner{s.kubectlEnv}}
	if f.Slurm != "" {
		shell = direct.Shell{Runner: s.exec, Host: lifecycle.Node{Name: f.Slurm, Addr: f.Nodes[f.Slurm].Addr}}
	}
	s.Compute = crus.Session{
		Journal:      s.Journal,
		PollInterval: time.Duration(f.Poll),
		SettleTime:   time.Duration(c.Settle),
		DrainTimeout: time.Duration(c.DrainTimeout),
		BootTimeout:  time.Duration(c.BootTimeout),
		ReadyTimeout: time.Duration(c.ReadyTimeout),
		HealthGrace:  time.Duration(c.HealthGrace),
	}

	wlm := slurm.Config{Runner: shell.Runner, Node: shell.Host}
	if f.Gateway != "" {
		groups := hsm.New(hsm.Config{URL: f.Gateway + "/apis/smd/hsm/v2", HTTP: s.HTTP, Tokens: s.tokens})
		s.Compute.Groups = groups
		wlm.Names = groups
		s.Compute.Boot = bos.New(bos.Config{
			URL: f.Gateway + "/apis/bos", HTTP: s.HTTP, Tokens: s.tokens, Inventory: groups,
			SkipValidation: c.SkipValidation,
		})
	}
	s.Compute.WLM = slurm.New(wlm)

	if c.bootsWithoutBOS() {
		s.Compute.Boot = s.newDirectBoot(shell)
	}
	if c.Image != "" {
		s.Compute.Image = shell.RunningImageFunc(c.Image)
	}
	if c.Health != "" {
		s.Compute.Health = shell.HealthCheckFunc(c.Health)
	}
}

func (s *Site) newDirectBoot(shell direct.Shell) crus.Boot {
	c := s.File.Compute
	cfg := direct.Config{WLM: s.Compute.WLM, Journal: s.Journal, Images: c.Images, BMC: s.File.findBMC}
	if s.File.Slurm != "" {
		shell.Runner = s.rebootExec
	}
	cfg.Script = c.Reboot
	cfg.Shell = shell

	if c.Power {
		cfg.Power = s.NCN.Power
		cfg.BootDevice = c.BootDevice
		cfg.LegacyBoot = s.NCN.LegacyBoot
		if c.BootDevice == "" && s.NCN.NetworkFirst {
			cfg.BootDevice = power.DeviceNone
		}
	}
	if len(c.Images) > 0 {
		cfg.BSS = s.CSM.BSS
	}
	return direct.New(cfg)
}

// findBMC returns the BMC of a compute node. Its credential is "bmc/<node>".
func (f *File) findBMC(_ context.Context, node string) (power.BMC, error) {
	if f.Nodes[node].BMC == "" {
		return power.BMC{}, lifecycle.NotFound.Errorf("set nodes.%s.bmc in the site file", node)
	}
	return power.BMC{Name: node, Host: f.Nodes[node].BMC}, nil
}
