package lab

import (
	"bytes"
	"cmp"
	"context"
	"log/slog"
	"math"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
)

func (c *Config) setDefaultsAndValidate() error {
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	if c.Speed == 0 {
		c.Speed = 100
	}
	if err := c.validateNoSSH(); err != nil {
		return err
	}
	if c.Standalone != 0 {
		if err := c.validateStandalone(); err != nil {
			return err
		}
	}
	if c.Kubeadm {
		if err := c.validateKubeadm(); err != nil {
			return err
		}
	}
	c.Release = cmp.Or(c.Release, fakes.CSM16)

	hasNodes := c.Masters != 0 || c.Workers != 0 || c.Storage != 0 || c.Standalone != 0 || len(c.Nodes) > 0
	switch {
	case c.Dir == "":
		return lifecycle.Invalid.Errorf("Config.Dir is empty: name a directory for the lab's files")
	case c.Speed < 0 || math.IsNaN(c.Speed) || math.IsInf(c.Speed, 0):
		return lifecycle.Invalid.Errorf("invalid speed %v: must be a factor relative to real machines, such as 100",
			c.Speed)
	case !slices.Contains([]fakes.Release{fakes.CSM12, fakes.CSM14, fakes.CSM16, fakes.CSM17}, c.Release):
		return lifecycle.Invalid.Errorf("unknown release %q: must be 1.2, 1.4, 1.6 or 1.7", c.Release)
	case c.Masters < 0 || c.Workers < 0 || c.Storage < 0 || c.Standalone < 0:
		return lifecycle.Invalid.Errorf("the number of nodes must not be negative")
	case c.BSS != "" && c.SLS == "":
		return lifecycle.Invalid.Errorf("a BSS dump identifies nodes by xname: also provide the matching SLS dump")
	case c.SLS != "" && hasNodes:
		return lifecycle.Invalid.Errorf("the SLS dump defines the nodes: remove the node counts")
	}

	if c.SLS == "" && !hasNodes {
		c.Masters, c.Workers, c.Storage = 3, 3, 3
	}
	return nil
}

// divideBySpeed scales a real machine's duration to the lab's speed. The result is at least 1 ms,
// because other packages treat 0 as "use the default".
func (c *Config) divideBySpeed(d time.Duration) time.Duration {
	return max(time.Duration(float64(d)/c.Speed), time.Millisecond)
}

// createFakeCluster creates the fake cluster and returns the dump for SLS to serve. If no dump is
// configured, sls is nil and SLS serves the cluster's own nodes.
func (l *Lab) createFakeCluster() (sls []byte, err error) {
	layout := fakes.Layout{
		POST: l.cfg.divideBySpeed(90 * time.Second), Boot: l.cfg.divideBySpeed(4 * time.Minute),
		Erase: l.cfg.divideBySpeed(2 * time.Second), PowerDelay: l.cfg.divideBySpeed(3 * time.Second),
		Pace: l.cfg.Speed,
	}
	if l.cfg.Standalone > 0 {
		return nil, l.createStandaloneHosts(layout)
	}
	if l.cfg.Kubeadm {
		return nil, l.createKubeadmCluster(layout)
	}
	return l.createCSMCluster(layout)
}

func (l *Lab) createCSMCluster(layout fakes.Layout) (sls []byte, err error) {
	layout.Masters = l.cfg.Masters
	layout.Workers = l.cfg.Workers
	layout.Storage = l.cfg.Storage
	layout.Compute = 40
	layout.Release = l.cfg.Release
	for _, n := range l.cfg.Nodes {
		n.BMC = strings.TrimSuffix(n.XName, "n0")
		layout.Nodes = append(layout.Nodes, n)
	}
	if l.cfg.SLS != "" {
		if sls, err = readDump(l.cfg.SLS); err != nil {
			return nil, err
		}
		layout.Nodes, err = fakes.NodesFromSLS(bytes.NewReader(sls))
		if err != nil {
			return nil, lifecycle.KindOf(err).Errorf("%s: %w", l.cfg.SLS, err)
		}
	}

	l.cluster = fakes.New(layout)
	compute := l.cluster.Compute() // with the names that docs/specification.md uses
	compute.CreateGroup("compute-all", compute.Nodes()...)
	compute.CreateGroup("compute-booting")
	compute.CreateGroup("compute-failed")
	compute.CreateBOSTemplate("compute-v2", "compute-all")

	l.nodes, err = l.cluster.Nodes(context.Background())
	if err != nil {
		return nil, err
	}
	if l.cfg.BSS != "" {
		if err := l.loadBSSDump(); err != nil {
			return nil, err
		}
	}
	return sls, nil
}

func (l *Lab) loadBSSDump() error {
	dump, err := readDump(l.cfg.BSS)
	if err != nil {
		return err
	}
	if err := fakeaccess.ClusterOf(l.cluster).LoadBSS(bytes.NewReader(dump)); err != nil {
		return lifecycle.KindOf(err).Errorf("%s: %w", l.cfg.BSS, err)
	}

	for _, n := range l.nodes { // the dump may have been taken while a node was armed
		if l.readNodeState(n).Armed {
			l.cfg.Log.Warn("this node is armed in the dump, so the lab does not report it as a violation",
				"node", n.Name)
			l.cluster.AllowArmed(n.Name)
		}
	}
	return nil
}

func readDump(path string) ([]byte, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, lifecycle.Invalid.Errorf("the dump cannot be read: %w", err)
	}
	return text, nil
}
