package advice

import (
	"context"
	"maps"
	"reflect"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// Decisions are the fields of an [ncn.Spec] that a person can give to a job that has failed.
type Decisions struct {
	Unreachable []string
	DestroyOSDs []string
	Backup      map[string]string
	Disks       map[string][]string // replace the earlier disks of their nodes
	Waive       map[string]string
}

// IsEmpty reports whether d decides nothing.
func (d Decisions) IsEmpty() bool {
	return len(d.Unreachable)+len(d.DestroyOSDs)+len(d.Backup)+len(d.Disks)+len(d.Waive) == 0
}

// AddTo returns the spec with which [job.Service.Update] gives a job the decisions. The job's
// earlier consent is not renewed: see [ncn.Spec.WithoutConsent].
func (d Decisions) AddTo(s job.Status) (ncn.Spec, error) {
	old, err := job.SpecOf[ncn.Spec](s)
	if err != nil {
		return old, lifecycle.Invalid.Errorf("job %s takes no consent and no waiver; continue it without them", s.ID)
	}
	spec := old.WithoutConsent()
	spec.Unreachable = d.Unreachable
	spec.DestroyOSDs = slices.Concat(spec.DestroyOSDs, d.DestroyOSDs)
	spec.Backup = merge(spec.Backup, d.Backup)
	spec.Disks = merge(spec.Disks, d.Disks)
	spec.Waive = merge(spec.Waive, d.Waive)
	return spec, nil
}

// Continue is [job.Service.Continue] with a spec from [Decisions.AddTo].
func Continue(ctx context.Context, jobs *job.Service, s job.Status, spec ncn.Spec) error {
	if err := jobs.Update(ctx, s.ID, spec); err != nil {
		return err
	}
	hasHeldHosts := slices.ContainsFunc(s.Hosts, func(h job.HostStatus) bool { return h.State == job.HostHeld })
	if s.Paused == "" && !hasHeldHosts {
		return nil
	}
	return jobs.Continue(ctx, s.ID)
}

// decisionsAdded is the inverse of AddTo: it returns the decisions that lead from old to spec.
func decisionsAdded(old, spec ncn.Spec) Decisions {
	kept := old.WithoutConsent()
	isKept := func(host string) bool { return slices.Contains(kept.DestroyOSDs, host) }
	return Decisions{
		Unreachable: spec.Unreachable,
		DestroyOSDs: slices.DeleteFunc(slices.Clone(spec.DestroyOSDs), isKept),
		Backup:      changedEntries(kept.Backup, spec.Backup),
		Disks:       changedEntries(kept.Disks, spec.Disks),
		Waive:       changedEntries(kept.Waive, spec.Waive),
	}
}

// flags returns the decisions as flags of ncnctl.
func (d Decisions) flags() (args []string) {
	for _, host := range d.Unreachable {
		args = append(args, "--unreachable", host)
	}
	for _, host := range d.DestroyOSDs {
		args = append(args, "--destroy-osds", host)
	}
	for _, host := range slices.Sorted(maps.Keys(d.Backup)) {
		args = append(args, "--from", host+"="+d.Backup[host])
	}
	for _, host := range slices.Sorted(maps.Keys(d.Disks)) {
		for _, id := range d.Disks[host] {
			args = append(args, "--disk", host+"="+id)
		}
	}
	for _, check := range slices.Sorted(maps.Keys(d.Waive)) {
		args = append(args, "--waive", check+"="+d.Waive[check])
	}
	return args
}

func merge[V any](old, added map[string]V) map[string]V {
	if len(added) == 0 {
		return old
	}
	all := map[string]V{}
	maps.Copy(all, old)
	maps.Copy(all, added)
	return all
}

func changedEntries[V any](old, now map[string]V) map[string]V {
	changed := maps.Clone(now)
	maps.DeleteFunc(changed, func(key string, value V) bool { return reflect.DeepEqual(old[key], value) })
	return changed
}
