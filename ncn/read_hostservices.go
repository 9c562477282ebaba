package ncn

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle/ncn/internal/disk"
	"github.com/ncnkit/lifecycle/ncn/internal/hostservice"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/unsaved"
)

// readHostServices returns the services of [Site.BackupServices] that the node has. If the node is
// unreachable or its rebuild is unfinished, the last backup says which of them ran before.
func (t target) readHostServices(ctx context.Context) ([]hostservice.Service, error) {
	if err := hostservice.CheckDeclared(t.site.BackupServices); err != nil {
		return nil, err
	}

	services := hostservice.Declared(t.site.BackupServices)
	var recorded []hostservice.Service
	if t.files.IsRebuildUnfinished() {
		recorded = t.files.Last.Services
	}
	for _, old := range recorded {
		if i := indexOfService(services, old.Unit); i >= 0 {
			old.Dir = services[i].Dir
			services[i] = old
		} else {
			services = append(services, old)
		}
	}
	if !t.isReachable() {
		return services, nil
	}

	statuses, err := hostservice.ReadStatus(ctx, t.machine, services)
	if err != nil {
		return nil, err
	}

	saved := t.plannedBackup(recoveryFacts{})
	var present []hostservice.Service
	for i, status := range statuses {
		switch s := services[i]; {
		case indexOfService(recorded, s.Unit) >= 0:
			s.Replaced = status.Replaced
			present = append(present, s)
		case status.HasUnit() || status.HasData || len(status.Replaced) > 0:
			// The paths that are not restored come from the image, with the right owner.
			status.Owned = slices.DeleteFunc(status.Owned, func(name string) bool { return !saved.Overlaps(name[1:]) })
			present = append(present, status.Service)
		}
	}
	return present, nil
}

// addRunningUnits adds to each service the units that an earlier plan has found running.
func addRunningUnits(services, earlier []hostservice.Service) {
	for _, old := range earlier {
		if i := indexOfService(services, old.Unit); i >= 0 {
			services[i].Running = hostservice.ListRunning([]hostservice.Service{services[i], old})
		}
	}
}

// findMissingMounts returns those of the mounts that the node does not have now.
func findMissingMounts(ctx context.Context, m machine.Machine, mounts []disk.Mount) ([]disk.Mount, error) {
	devices, err := disk.ListDevicesWithMounts(ctx, m)
	if err != nil {
		return nil, err
	}
	return disk.MountsNotIn(mounts, disk.FindMountsOffRoot(devices)), nil
}

func indexOfService(services []hostservice.Service, unit string) int {
	return slices.IndexFunc(services, func(s hostservice.Service) bool { return s.Unit == unit })
}

// findUnsavedServiceData reports the declared directories that are neither saved nor kept, if the
// scan for unsaved files does not look at them.
func findUnsavedServiceData(e evidence) (all []finding) {
	if !e.erases() {
		return nil
	}

	kept, _ := e.facts.keptMounts()
	for _, s := range e.facts.Services {
		mayHaveData := s.HasData || len(s.Running) > 0 // It may write its first file when it stops.
		isScanned := !e.site.newScanScope().SkipsEverything() && !unsaved.IsDisposableByDefault(s.Dir)
		survives := e.plannedBackup(e.facts.recoveryFacts).Covers(s.Dir) || disk.IsOnAny(kept, s.Dir)
		if mayHaveData && !isScanned && !survives {
			all = append(all, finding{
				subject:     s.Dir,
				description: "the data of " + s.Unit + " is erased",
				remedy:      "add the directory to the paths of the backup, or accept the loss",
			})
		}
	}
	return all
}

// findReplacedDirs reports the directories that restores have moved aside. The scan for unsaved
// files is not enough, because it may be turned off, or skip their parent.
func findReplacedDirs(e evidence) (all []finding) {
	if !e.erases() {
		return nil
	}
	kept, _ := e.facts.keptMounts()
	for _, s := range e.facts.Services {
		for _, dir := range s.Replaced {
			if e.isSaved(dir) || disk.IsOnAny(kept, dir) {
				continue
			}
			all = append(all, finding{
				subject:     dir,
				description: "the data that " + s.Unit + " had before a restore is erased",
				remedy:      "remove the directory, back it up, or accept the loss",
			})
		}
	}
	return all
}
