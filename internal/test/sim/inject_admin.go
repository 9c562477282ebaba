package sim

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/power"
)

// injectAdminAction simulates an action of an administrator, or a misrouted address.
func (s *simulator) injectAdminAction(k Kind, f *Fault, host string) {
	m := s.cluster.Machine(host)
	if m == nil {
		m = s.cluster.Machines()[0]
	}

	detail := ""
	switch k {
	case AdminOff:
		detail = s.powerOff(m)
		if f.randomBelow(4) > 0 {
			d := f.randomDuration(time.Minute, 40*time.Minute)
			s.schedulePowerOn(m.Name(), d)
			detail += fmt.Sprintf(", and on after %v", d.Round(time.Second))
		}
	case AdminReboot:
		detail = s.powerOff(m)
		s.schedulePowerOn(m.Name(), 10*time.Second)
	case AdminDisk:
		AddDisk(m, "")
	case AdminMount:
		fakeaccess.ClusterOf(s.cluster).RunDueTimers()
		detail = mountLastDisk(m)
	case AdminParam:
		s.setRandomCrashkernelParam(m, f)
	case AdminDisarm:
		if err := bss.DisarmDiskWipe(context.Background(), s.cluster.BSS(), m.XName()); err != nil {
			detail = err.Error()
		}
	case Cancel:
		detail = s.cancelOpenRun(m)
	case Misroute:
		detail = s.injectMisroute(m, f)
	case AdminCordon:
		s.cluster.Kubernetes().Cordon(m.Name(), "ops")
	case AdminUncordon:
		s.cluster.Kubernetes().Uncordon(m.Name())
	case KubeletStop:
		s.cluster.Kubernetes().StopKubelet(m.Name())
	case KubeDown:
		d := f.randomDuration(time.Second, 20*time.Minute)
		detail = fmt.Sprintf("and all others, for %v", d.Round(time.Second))
		s.cluster.Kubernetes().StopAPIServer(d)
		s.extendFaultPeriod(d)
	case KubeCompact:
		fakeaccess.ClusterOf(s.cluster).KubeAdmin().CompactWatchHistory()
	}

	if f.Kind == k {
		s.markFaultFired(f, "%s %s", m.Name(), detail)
	} else {
		f.Detail += fmt.Sprintf("; meanwhile %s %s %s", k, m.Name(), detail)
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

	detail := "has nothing to mount"
	m.ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
		if last := disks[len(disks)-1]; len(last.Children) == 0 && last.Mount == "" {
			last.Mount = "/srv"
			last.Signature = "xfs"
			detail = last.Name
		}
		return disks
	})
	return detail
}

// cancelOpenRun requests the cancellation of a node's open run.
func (s *simulator) cancelOpenRun(m *fakes.Machine) string {
	ctx := context.Background()
	runs, _ := s.cluster.Journal().Find(ctx, journal.Query{Target: m.Name(), Open: true})
	if len(runs) == 0 {
		return "has no open run"
	}

	id := runs[len(runs)-1].Run
	req := journal.Request{Action: journal.ActionCancel, Actor: "administrator", Reason: "in a hurry", Time: time.Now()}
	if err := s.cluster.Journal().Signal(ctx, id, req); err != nil {
		return err.Error()
	}
	return "run " + id
}

// setRandomCrashkernelParam changes a node's boot parameters, as another client.
func (s *simulator) setRandomCrashkernelParam(m *fakes.Machine, f *Fault) {
	ctx := context.Background()
	api := s.cluster.BSS()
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
