package main

import (
	"context"
	"net/netip"
	"testing/fstest" //nolint:depguard // the boot files of the simulation are in memory too
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/ignconf"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes"
)

// simulate returns the clients for an in-memory cluster. Its groups and boot files have the names
// that docs/specification.md uses.
func simulate(cluster *fakes.Cluster) (clients, error) {
	machines := cluster.Compute()
	machines.CreateGroup("compute-all", machines.Nodes()...)
	machines.CreateGroup("compute-booting")
	machines.CreateGroup("compute-failed")
	machines.CreateBOSTemplate("compute-v2", "compute-all")
	compute := crus.Session{
		Groups: cluster.Groups(), Boot: cluster.BOS(), WLM: cluster.Slurm(),
		PollInterval: time.Millisecond, SettleTime: time.Millisecond,
	}

	// Requests from this machine get the files of n1.
	nodes, err := bootsrv.NewIndex([]bootsrv.Node{{
		Name: "n1", UID: "n1", Addrs: []netip.Addr{netip.MustParseAddr("127.0.0.1")},
		Attributes: map[string]string{"_boot_config": "ztp:switch.sh", "_ignition": "node.butane"},
	}})
	if err != nil {
		return clients{}, err
	}
	files := fstest.MapFS{
		"kickstarts/node.ks.tmpl":  {Data: []byte("network --hostname={{.name}}\n")},
		"kickstarts/node.butane":   {Data: []byte("variant: fcos\nversion: 1.4.0\n")},
		"kickstarts/switch.sh":     {Data: []byte("#!/bin/sh\n# CUMULUS-AUTOPROVISIONING\n")},
		"ignition/x86_64/ignition": {Data: []byte("a stand-in for the binary\n")},
		"install/scyld-install":    {Data: []byte("#!/bin/sh\necho joining the head node\n")},
		"install/repo.json":        {Data: []byte(`{"name": "demo"}`)},

		"clientpkgs/rpm/mypackage-1.0-1.x86_64.rpm": {Data: fakes.BuildEmptyRPM("mypackage", "1.0", "1", "x86_64")},
	}
	boot := bootsrv.Config{
		Content: bootsrv.NewFS(files), Nodes: nodes, Ignition: ignconf.New(ignconf.Config{}),
		Password: func(_ context.Context, p lifecycle.Secret) (bool, error) { return p.Reveal() == "demo", nil },
	}
	return clients{site: cluster.Site(), compute: compute, boot: boot}, nil
}
