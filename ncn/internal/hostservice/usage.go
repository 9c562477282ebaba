package hostservice

import (
	"context"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// Usage is the evidence that a running database uses its directory. Greater values are stronger. An
// open file is weak evidence, because dockerd keeps one open even if no container is running.
type Usage int

// The values of Usage. Backups and journals store them.
const (
	NoUsage     Usage = 0
	HasFileOpen Usage = 1
	WorksInDir  Usage = 2 // a working directory, or a container's mount
)

// usageInterval separates the two searches of [ReadUsage] if an open file is the only evidence.
const usageInterval = 2 * time.Second

// ReadUsage sets the Usage of each running database. A use counts only if two searches find it,
// because a file that is open only now and then need not be open after a restore.
func ReadUsage(ctx context.Context, m machine.Machine, all []Status) error {
	var dirs []string
	for _, s := range all {
		if s.IsActive() {
			dirs = append(dirs, s.Dir)
		}
	}
	first, err := FindUses(ctx, m, dirs)
	if err != nil {
		return err
	}
	if len(first) == 0 {
		return nil
	}

	if slices.ContainsFunc(all, func(s Status) bool { return s.usageIn(first) == HasFileOpen }) {
		if err := clock.Sleep(ctx, usageInterval); err != nil {
			return err
		}
	}
	second, err := FindUses(ctx, m, dirs)
	if err != nil {
		return err
	}

	lasting := slices.DeleteFunc(second, func(u Use) bool { return !slices.Contains(first, u) })
	for i, s := range all {
		if s.IsActive() {
			all[i].Usage = s.usageIn(lasting)
		}
	}
	return nil
}

func (s Status) usageIn(uses []Use) (usage Usage) {
	for _, u := range uses {
		if !u.isIn(s.Dir) || !u.IsEndedByStopping(s) {
			continue
		}
		if u.isWorkingDir {
			return WorksInDir
		}
		usage = HasFileOpen
	}
	return usage
}

// CheckUsage returns a Precondition error if a running database does not use its directory as it
// did before. An empty directory passes, because nothing was restored or kept there.
func CheckUsage(ctx context.Context, m machine.Machine, db Database) error {
	found, err := ReadStatus(ctx, m, []Database{db})
	if err != nil {
		return err
	}
	if !found[0].IsActive() || !found[0].HasData {
		return nil
	}

	uses, err := FindUses(ctx, m, []string{db.Dir})
	if err != nil {
		return err
	}
	if found[0].usageIn(uses) < db.Usage {
		return lifecycle.Precondition.Errorf(
			"%s is running, but no longer uses its data in %s; restore its settings or its container "+
				"(look for them in the node's rescue copy)", db.Unit, db.Dir)
	}
	return nil
}
