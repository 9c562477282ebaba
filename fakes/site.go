package fakes

import "github.com/ncnkit/lifecycle/ncn"

// Site returns the cluster as an [ncn.Site] with all transports. The journal is [Cluster.Journal].
func (c *Cluster) Site() *ncn.Site {
	return &ncn.Site{
		Inventory: c,
		Exec:      c.Exec(),
		Power:     c.Power(),
		BSS:       c.BSS(),
		Kube:      c.Kube(),
		Etcd:      c.Etcd(),
		CFS:       c.CFS(),
		IMS:       c,
		CPS:       c.CPS(),
		Checks:    c.Goss(),
		Backups:   c.Backups(),
		Journal:   c.Journal(),
		Actor:     "test",
	}
}
