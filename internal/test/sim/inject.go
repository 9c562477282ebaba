package sim

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing/synctest"
	"time"

	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/power"
)

// startDueFaults starts the due faults that do not affect a single call. g is the current call.
func (s *simulator) startDueFaults(g *blockedCall) {
	for _, f := range s.faults {
		if f.Step > s.step {
			return
		}
		if f.Fired {
			continue
		}
		switch f.Kind {
		case Pause:
			if !f.inStep || g.step != "" && g.isClusterCall() && !g.writes {
				s.pauseProcessPastLease(f, g.p)
			}
		case SecondController:
			s.markFaultFired(f, "")
			s.startMainProcess(s.root)
			synctest.Wait()
		case Alias:
			s.startRebuildUnderAlias(f, s.pickFaultHost(f, g))
			synctest.Wait()
		case ClockStep:
			s.injectClockJump(f, g.p)
		case Partition:
			s.injectPartition(f, g)
		case StopAtEnd:
			s.injectStopInFinally(f, g)
		case AdminOff, AdminReboot, AdminDisk, AdminMount, AdminParam, AdminDisarm, Cancel, Misroute, AdminCordon,
			AdminUncordon, KubeletStop, KubeDown, KubeCompact:
			if f.begins && (g.op != "journal.append" || !strings.HasPrefix(g.name, string(journal.RecordIntent))) {
				continue
			}
			if f.begins && f.skip > 0 {
				f.skip--
				continue
			}
			s.injectAdminAction(f.Kind, f, s.pickFaultHost(f, g))
		}
	}
}

// pickFaultHost returns the host of the call in most cases, and otherwise a random host.
func (s *simulator) pickFaultHost(f *Fault, g *blockedCall) string {
	all := s.cluster.Machines()
	if s.cluster.Machine(g.host) != nil && f.randomBelow(4) > 0 {
		return g.host
	}
	return all[f.randomBelow(len(all))].Name()
}

// pauseProcessPastLease pauses a process until its lease is lost, and another process takes over.
func (s *simulator) pauseProcessPastLease(f *Fault, p *Process) {
	if p.paused || p.dead || time.Now().Before(p.busy) {
		return
	}
	// Let writes that have passed the journal arrive first: see the package documentation.
	for range 100 {
		g := s.pendingWriteOf(p)
		if g == nil {
			break
		}
		s.traceCall(g, "")
		s.removeBlockedCall(g)
		g.open <- callOutcome{}
		synctest.Wait()
	}
	if s.pendingWriteOf(p) != nil || p.ended {
		return
	}
	d := f.randomDuration(30*time.Second, 2*time.Minute)
	if f.randomBelow(2) == 0 {
		d = f.randomDuration(2*time.Minute, 2*time.Hour)
	}
	s.markFaultFired(f, "%s for %v", p.Name, d.Round(time.Second))
	p.paused, p.lapsed = true, true
	p.mem.ExpireLeases()
	s.scheduleAfter(f.randomDuration(0, min(d, time.Minute)), func() { s.startProcessWithWork(s.root, p.work) })
	s.scheduleAfter(d, func() { p.paused = false })
}

func (s *simulator) pendingWriteOf(p *Process) *blockedCall {
	for _, g := range s.releasableCalls() {
		if g.p == p && g.writes {
			return g
		}
	}
	return nil
}

func (s *simulator) injectClockJump(f *Fault, p *Process) {
	d := f.randomDuration(-time.Hour, time.Hour)
	s.markFaultFired(f, "%s by %v", p.Name, d.Round(time.Second))
	s.mu.Lock()
	defer s.mu.Unlock()
	p.offset += d
}

// injectStopInFinally stops the process, like a supervisor, if the call is made by a Finally step.
func (s *simulator) injectStopInFinally(f *Fault, g *blockedCall) {
	if !g.isClusterCall() || g.step == "" || g.p.dead || g.p.paused || g.p.stopped {
		return
	}
	records, err := s.cluster.Journal().Records(context.Background(), g.run)
	if err != nil || !slices.ContainsFunc(records[0].Plan.Finally,
		func(step journal.StepRecord) bool { return step.ID == g.step }) {
		return
	}
	d := f.randomDuration(0, 15*time.Minute)
	s.markFaultFired(f, "%s in %s, restarted after %v", g.p.Name, g.step, d.Round(time.Second))
	s.scheduleAfter(d, func() { s.startProcessWithWork(s.root, g.p.work) })
	g.p.stopped = true
	g.p.cancel()
	synctest.Wait()
}

// injectPartition starts a partition.
func (s *simulator) injectPartition(f *Fault, g *blockedCall) {
	d := f.randomDuration(time.Second, 40*time.Minute)
	c := partition{p: g.p, until: time.Now().Add(d), oneWay: f.randomBelow(3) == 0}
	c.prefix = [...]string{"", "power.", "exec", "bss.", "store.", "kube."}[f.randomBelow(6)]
	if c.prefix == "" || f.randomBelow(2) == 0 {
		c.host = s.pickFaultHost(f, g)
	}
	s.markFaultFired(f, "%s from %q of %q for %v, one way %v", g.p.Name, c.prefix, c.host,
		d.Round(time.Second), c.oneWay)
	s.addNetworkPartition(c, d)
}

// injectAdminAction simulates an action of an administrator, or a misrouted address.
func (s *simulator) injectAdminAction(k Kind, f *Fault, host string) {
	m := s.cluster.Machine(host)
	if m == nil {
		m = s.cluster.Machines()[0]
	}
	said := ""
	switch k {
	case AdminOff:
		said = s.powerOff(m)
		if f.randomBelow(4) > 0 {
			d := f.randomDuration(time.Minute, 40*time.Minute)
			s.schedulePowerOn(m.Name(), d)
			said += fmt.Sprintf(", and on after %v", d.Round(time.Second))
		}
	case AdminReboot:
		said = s.powerOff(m)
		s.schedulePowerOn(m.Name(), 10*time.Second)
	case AdminDisk:
		s.addDisk(m, "")
	case AdminMount:
		s.cluster.RunDueTimers()
		said = mountLastDisk(m)
	case AdminParam:
		s.setRandomCrashkernelParam(m, f)
	case AdminDisarm:
		if err := bss.DisarmDiskWipe(context.Background(), s.cluster.BSS(), m.XName()); err != nil {
			said = err.Error()
		}
	case Cancel:
		said = s.cancelOpenRun(m)
	case Misroute:
		said = s.injectMisroute(m, f)
	case AdminCordon:
		s.cluster.Kubernetes().Cordon(m.Name(), "ops")
	case AdminUncordon:
		s.cluster.Kubernetes().Uncordon(m.Name())
	case KubeletStop:
		s.cluster.Kubernetes().StopKubelet(m.Name())
	case KubeDown:
		d := f.randomDuration(time.Second, 20*time.Minute)
		said = fmt.Sprintf("and all others, for %v", d.Round(time.Second))
		s.cluster.Kubernetes().StopAPIServer(d)
		s.extendFaultPeriod(d)
	case KubeCompact:
		s.cluster.Kubernetes().CompactWatchHistory()
	}
	if f.Kind == k {
		s.markFaultFired(f, "%s %s", m.Name(), said)
	} else {
		f.Detail += fmt.Sprintf("; meanwhile %s %s %s", k, m.Name(), said)
	}
	s.extendFaultPeriod(time.Minute)
}

func bmcOf(m *fakes.Machine) power.BMC { return power.BMC{Name: m.BMC(), Host: m.BMC()} }

func (s *simulator) powerOff(m *fakes.Machine) string {
	_ = s.cluster.Power().Do(fakes.AllowUnsafe(context.Background()), bmcOf(m), power.ActionOff)
	return "off"
}

func (s *simulator) schedulePowerOn(host string, d time.Duration) {
	m := s.cluster.Machine(host)
	s.scheduleAfter(d, func() {
		if m != nil {
			_ = s.cluster.Power().Do(context.Background(), bmcOf(m), power.ActionOn)
		}
	})
}

// addDisk adds a disk with that signature.
func (s *simulator) addDisk(m *fakes.Machine, signature string) { AddDisk(m, signature) }

// AddDisk adds a disk to the machine. signature is the disk's signature, or "" for an empty disk.
func AddDisk(m *fakes.Machine, signature string) {
	m.ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
		n := len(disks)
		return append(disks, &blockdev.Device{
			Name: fmt.Sprintf("/dev/sd%c", 'a'+n), Type: "disk", Size: 1 << 40, Tran: "sas",
			WWN: fmt.Sprintf("0x9000c500a1b2%s%02d", m.Name()[len(m.Name())-3:], n), Signature: signature,
		})
	})
}

// mountLastDisk mounts the last disk, if it is empty.
func mountLastDisk(m *fakes.Machine) string {
	for _, name := range m.ListPathsUnder("/run/lifecycle/wipe") {
		if strings.HasSuffix(name, "/alive") {
			return "is being erased" // no program can close the gap between the node's last check and its first write
		}
	}
	said := "has nothing to mount"
	m.ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
		if last := disks[len(disks)-1]; len(last.Children) == 0 && last.Mount == "" {
			last.Mount, last.Signature = "/srv", "xfs"
			said = last.Name
		}
		return disks
	})
	return said
}

// cancelOpenRun requests the cancellation of a node's open run.
func (s *simulator) cancelOpenRun(m *fakes.Machine) string {
	ctx := context.Background()
	runs, _ := s.cluster.Journal().Find(ctx, journal.Query{Target: m.Name(), Open: true})
	if len(runs) > 0 {
		id := runs[len(runs)-1].Run
		req := journal.Request{
			Action: journal.ActionCancel, Actor: "administrator", Reason: "in a hurry", Time: time.Now(),
		}
		if err := s.cluster.Journal().Signal(ctx, id, req); err != nil {
			return err.Error()
		}
		return "run " + id
	}
	return "has no open run"
}

// setRandomCrashkernelParam changes a node's boot parameters, as another client.
func (s *simulator) setRandomCrashkernelParam(m *fakes.Machine, f *Fault) {
	ctx, api := context.Background(), s.cluster.BSS()
	e, err := api.Get(ctx, m.XName())
	if err != nil {
		return
	}
	p := bss.ParseParams(e.Params)
	if p.Set("crashkernel", fmt.Sprintf("%dM", 128<<f.randomBelow(4))) == nil {
		_ = api.Patch(ctx, bss.Patch{Host: m.XName(), Params: p.String()})
	}
}

// injectMisroute makes another machine respond at the node's address, with an accepted host key.
func (s *simulator) injectMisroute(m *fakes.Machine, f *Fault) string {
	all := s.cluster.Machines()
	other := all[f.randomBelow(len(all))]
	if other == m {
		return "keeps its address"
	}
	node, err := s.cluster.Node(context.Background(), m.Name())
	if err != nil {
		return ""
	}
	_ = s.cluster.Exec().SetHostKeys(context.Background(), node, []string{m.PublicHostKey(), other.PublicHostKey()})
	s.cluster.Misroute(m.Name(), other.Name())
	if f.randomBelow(2) == 0 {
		s.scheduleAfter(f.randomDuration(time.Second, time.Hour), func() { s.cluster.Misroute(m.Name(), m.Name()) })
	}
	return "is misrouted to " + other.Name()
}
