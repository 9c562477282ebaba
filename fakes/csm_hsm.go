package fakes

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/stableid"
	"github.com/ncnkit/lifecycle/power"
)

// HSMLocks is a read of the locks in the hardware state manager. Call.Host is the node if there is
// exactly one.
const HSMLocks Op = "hsm.locks"

// hsmLock is HSM's lock of one component: a BMC or a node.
type hsmLock struct {
	power.Lock
	deputyKey string // of the reservation
}

// LockBMC locks a BMC in HSM on behalf of an administrator. name is the name of the node, or the
// xname of any component. Only [Cluster.Locks] returns by and why, because HSM does not store them.
func (c *Cluster) LockBMC(name, by, why string) {
	c.changeHSMLock(name, func(l *hsmLock) { l.Locked, l.By, l.Reason = true, by, why })
}

// UnlockBMC removes a lock set by [Cluster.LockBMC].
func (c *Cluster) UnlockBMC(name string) {
	c.changeHSMLock(name, func(l *hsmLock) { l.Locked = false })
}

// ReserveBMC reserves a BMC in HSM for the time life, or forever if life is 0. ReserveBMC returns
// the deputy key, with which other programs can work under the reservation.
func (c clusterInternals) ReserveBMC(name, by, why string, life time.Duration) (deputyKey string) {
	c.changeHSMLock(name, func(l *hsmLock) {
		l.Reserved = true
		l.By, l.Reason = by, why
		l.Since = c.clock.Now()
		l.Until = time.Time{}
		if life > 0 {
			l.Until = l.Since.Add(life)
		}

		deputyKey = fmt.Sprintf("%s:dk:%s", c.bmcXNameOf(name), stableid.UUID("deputy key", name, l.Since))
		l.deputyKey = deputyKey
	})
	return deputyKey
}

// ReleaseBMCReservation ends a reservation.
func (c clusterInternals) ReleaseBMCReservation(name string) {
	c.changeHSMLock(name, (*hsmLock).endReservation)
}

// DisableBMCReservations ends a reservation, and prevents new ones, like an emergency power off.
func (c clusterInternals) DisableBMCReservations(name string) {
	c.changeHSMLock(name, func(l *hsmLock) {
		l.endReservation()
		l.Disabled = true
	})
}

// EnableBMCReservations permits reservations again after DisableBMCReservations.
func (c clusterInternals) EnableBMCReservations(name string) {
	c.changeHSMLock(name, func(l *hsmLock) { l.Disabled = false })
}

// RemoveNodeFromHSM removes a node and its BMC from HSM.
func (c clusterInternals) RemoveNodeFromHSM(node string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if m := c.machines[node]; m != nil {
		delete(c.locks, m.bmcXName())
		delete(c.locks, m.node.XName)
	}
}

func (l *hsmLock) endReservation() {
	l.Reserved = false
	l.deputyKey = ""
	l.Since, l.Until = time.Time{}, time.Time{}
}

// addHSMLocks adds a machine and its BMC to HSM.
func (c *Cluster) addHSMLocks(m *Machine) {
	c.locks[m.bmcXName()], c.locks[m.node.XName] = &hsmLock{}, &hsmLock{}
}

// bmcXName returns the xname of the machine's BMC, or "" for a machine without an xname.
func (m *Machine) bmcXName() string {
	bmc, _, _ := strings.Cut(m.node.XName, "n")
	return bmc
}

// bmcXNameOf returns the xname of a node's BMC. Other names are returned unchanged.
func (c *Cluster) bmcXNameOf(name string) string {
	if m := c.machines[name]; m != nil {
		return m.bmcXName()
	}
	return name
}

// changeHSMLock changes the lock of a component. Unknown components are ignored.
func (c *Cluster) changeHSMLock(name string, change func(*hsmLock)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clock.RunDueTimers()

	if l := c.locks[c.bmcXNameOf(name)]; l != nil {
		change(l)
		if !l.Locked && !l.Reserved {
			l.By, l.Reason = "", ""
		}
	}
}

// ComponentLocks returns the locks of these components, for HTTP servers. Unknown components are
// left out. Each call is one [HSMLocks]. Reservations with one of the deputy keys have
// OwnReservation set.
func (c clusterInternals) ComponentLocks(
	ctx context.Context,
	xnames []string,
	keys ...string,
) (map[string]power.Lock, error) {
	found := map[string]power.Lock{}
	err := c.runCallUnderLock(ctx, Call{Op: HSMLocks, Host: c.hostOfComponents(xnames)}, func(*Call) error {
		for _, xname := range xnames {
			l := c.locks[xname]
			if l == nil {
				continue
			}
			if l.Reserved && !l.Until.IsZero() && !c.clock.Now().Before(l.Until) {
				l.endReservation()
			}

			lock := l.Lock
			lock.OwnReservation = lock.Reserved && slices.Contains(keys, l.deputyKey)
			found[xname] = lock
		}
		return nil
	})
	return found, err
}

// hostOfComponents returns the name of the node to which all of the components belong, or "".
func (c *Cluster) hostOfComponents(xnames []string) string {
	c.mu.Lock()
	defer c.mu.Unlock()

	host := ""
	for _, m := range c.machines {
		bmc := m.bmcXName()
		isOfMachine := func(xname string) bool { return xname == bmc || strings.HasPrefix(xname, bmc+"n") }
		if bmc == "" || !slices.ContainsFunc(xnames, isOfMachine) {
			continue
		}
		if host != "" {
			return ""
		}
		host = m.node.Name
	}
	return host
}

// Locks returns the locks in HSM for a program with these deputy keys. Locks is safe for concurrent
// use. As in package csm, a BMC counts as locked if the BMC or one of its nodes is locked. Unlike
// HSM, Locks reports who locked the BMC.
func (c *Cluster) Locks(deputyKeys ...string) power.Locks { return locksClient{c, deputyKeys} }

type locksClient struct {
	cluster *Cluster
	keys    []string
}

// LookupLock implements [power.Locks].
func (c locksClient) LookupLock(ctx context.Context, bmc power.BMC) (power.Lock, error) {
	if bmc.Name == "" {
		return power.Lock{}, lifecycle.Wrap(lifecycle.Invalid.Errorf(
			"the BMC has no name: HSM needs its xname"), bmc.String())
	}

	xnames := []string{bmc.Name, bmc.Name + "n0", bmc.Name + "n1", bmc.Name + "n2", bmc.Name + "n3"}
	all, err := clusterInternals{c.cluster}.ComponentLocks(ctx, xnames, c.keys...)
	if err != nil {
		return power.Lock{}, err
	}
	if len(all) == 0 {
		err := lifecycle.NotFound.Errorf("HSM knows neither the BMC nor any of its nodes")
		return power.Lock{}, lifecycle.Wrap(err, bmc.Name)
	}
	return mergeLocks(xnames, all), nil
}

// mergeLocks combines the locks of a BMC and its nodes. It returns the caller's own reservation
// only if nothing else locks any of them.
func mergeLocks(xnames []string, all map[string]power.Lock) power.Lock {
	var lock, own power.Lock
	for _, xname := range xnames {
		switch l := all[xname]; {
		case l.OwnReservation:
			own = power.Lock{
				Reserved: true, OwnReservation: true, By: l.By, Reason: l.Reason, Since: l.Since, Until: l.Until,
			}
		case l.Locked || l.Reserved || l.Disabled:
			lock.Locked = lock.Locked || l.Locked
			lock.Disabled = lock.Disabled || l.Disabled
			lock.By, lock.Reason = l.By, l.Reason
			if l.Reserved {
				lock.Reserved = true
				lock.Since = l.Since
				lock.Until = l.Until
			}
		}
	}

	if !lock.Locked && !lock.Reserved && !lock.Disabled {
		return own
	}
	return lock
}
