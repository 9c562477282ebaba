package disk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// Mount is a mounted file system. A new system must mount those of the kept disks again. Otherwise
// local volumes would start empty, on a disk that the next rebuild erases.
type Mount struct {
	Target  string   `json:"target"`
	UUID    string   `json:"uuid"`
	Type    string   `json:"type"`
	Options string   `json:"options"`
	Bind    string   `json:"bind,omitempty"`  // the source of a bind mount
	Disks   []string `json:"disks,omitempty"` // every ID of the disks beneath it

	root        string // the mounted directory of the file system
	inFstab     bool
	isSubvolume bool // root is a subvolume of btrfs
}

// IsOn reports whether a part of the file system lies on one of the disks.
func (m Mount) IsOn(ids []string) bool {
	return slices.ContainsFunc(ids, func(id string) bool { return containsID(m.Disks, id) })
}

// stateDirs hold the state of one installation, which would break the next one.
var stateDirs = []string{
	"/boot", "/efi", "/etc", "/usr", "/tmp", "/var/tmp", "/var/crash", "/var/log", "/var/lib/dpkg", "/var/lib/rpm",
	"/var/lib/kubelet", "/var/lib/containerd", "/var/lib/containers", "/var/lib/docker", "/var/lib/etcd",
	"/var/lib/lifecycle",
}

func isWithin(name, dir string) bool {
	return strings.HasPrefix(name+"/", strings.TrimSuffix(dir, "/")+"/")
}

// HasOnlyState reports whether the mount holds state of the old installation, and no other data.
func (m Mount) HasOnlyState() bool {
	return slices.ContainsFunc(stateDirs, func(dir string) bool { return isWithin(m.Target, dir) })
}

// HasStateAndData reports whether the mount lies above such state, as /var does.
func (m Mount) HasStateAndData() bool {
	return !m.HasOnlyState() && slices.ContainsFunc(stateDirs, func(dir string) bool { return isWithin(dir, m.Target) })
}

// IsData reports whether a new system can take the mount over.
func (m Mount) IsData() bool { return !m.HasOnlyState() && !m.HasStateAndData() }

// isTransient reports whether the mount is a pod's, or of a removable medium.
func (m Mount) isTransient() bool {
	isPodVolume := strings.Contains(m.Target, "/pods/") && strings.Contains(m.Target, "/volume")
	isPluginMount := strings.Contains(m.Target, "/plugins/kubernetes.io/")
	hasTransientTarget := isPodVolume || isPluginMount || isWithin(m.Target, "/run") || isWithin(m.Target, "/media")
	return !m.inFstab && hasTransientTarget
}

// ListDevicesWithMounts is ListBlockDevices with the details and all mounts of each device. lsblk
// shows only the newest mount, which is often a pod's.
func ListDevicesWithMounts(ctx context.Context, m machine.Machine) ([]Device, error) {
	devices, _, err := ListBlockDevices(ctx, m)
	if err != nil {
		return nil, err
	}
	out, err := m.Run(ctx, machine.ScriptCommand("ncn.mounts"))
	if err != nil {
		return nil, err
	}
	if !strings.Contains("\n"+string(out.Stdout), "\nmounted ") {
		return nil, newRefusal("findmnt shows no mounted device; check findmnt on the node")
	}
	addMounts(devices, string(out.Stdout))
	return devices, nil
}

// addMounts adds what mounts.sh has printed to the devices.
func addMounts(devices []Device, listing string) {
	more := parseDetails(listing)
	// findmnt names only one device of a btrfs.
	keyOf := func(device string) string { return cmp.Or(more.btrfs[more.devices[device].kernelName], device) }
	byDevice, fstab := map[string][]Mount{}, map[string][]string{}
	for line := range strings.Lines(listing) {
		switch f := splitEscaped(line); {
		case f[0] == "mounted" && len(f) == 7:
			mount := Mount{Target: f[1], root: f[3], UUID: f[4], Type: f[5], Options: portableOptions(f[6])}
			mount.isSubvolume = slices.Contains(strings.Split(f[6], ","), "subvol="+mount.root)
			byDevice[keyOf(f[2])] = append(byDevice[keyOf(f[2])], mount)
		case f[0] == "fstab" && len(f) == 4:
			fstab[f[1]] = f[2:]
		}
	}

	for i := range devices {
		devices[i].Walk(func(d *Device) {
			d.details = more.describe(d)
			for _, mount := range byDevice[keyOf(d.Name)] {
				if entry, ok := fstab[mount.Target]; ok {
					mount.setFstabEntry(entry[0], entry[1])
				}
				d.mounts = append(d.mounts, mount)
			}
		})
	}
}

func splitEscaped(line string) []string {
	fields := strings.Split(strings.TrimSuffix(line, "\n"), " ")
	for i, f := range fields {
		if plain, err := strconv.Unquote(`"` + f + `"`); err == nil {
			fields[i] = plain
		}
	}
	return fields
}

func (m *Mount) setFstabEntry(source, options string) {
	m.inFstab = true
	m.Options = cmp.Or(options, "defaults")
	if list := strings.Split(options, ","); slices.Contains(list, "bind") || slices.Contains(list, "rbind") {
		m.Bind = source
	}
}

// portableOptions returns the options for a mount that fstab does not list. Another kernel may
// refuse the defaults that this one shows.
func portableOptions(shown string) string {
	kept := slices.DeleteFunc(strings.Split(shown, ","), func(option string) bool {
		isKept := slices.Contains([]string{"ro", "rw", "nosuid", "nodev", "noexec", "noatime", "prjquota"}, option)
		return !isKept && !strings.HasPrefix(option, "subvol=")
	})
	return strings.Join(append(kept, "nofail"), ",")
}

// persistentMounts returns the device's entries of fstab, or else its oldest mount that is not
// transient and not of a mere directory.
func (d *Device) persistentMounts() []Mount {
	if listed := slices.DeleteFunc(slices.Clone(d.mounts), func(m Mount) bool { return !m.inFstab }); len(listed) > 0 {
		return listed
	}
	for _, m := range d.mounts {
		isWhole := m.root == "/" || m.Type == "btrfs"
		if isWhole && !m.isTransient() {
			return []Mount{m}
		}
	}
	return nil
}

// FindMountsOffRoot returns the lasting mounts of the disks that do not carry the system,
// in an order in which they can be mounted. The devices are those of ListDevicesWithMounts.
func FindMountsOffRoot(devices []Device) (mounts []Mount) {
	for _, d := range physicalDisks(devices) {
		if d.holdsSystem() {
			continue
		}
		d.Walk(func(part *Device) {
			for _, mount := range part.persistentMounts() {
				if !mount.inFstab && !d.isLocal() {
					continue
				}
				at := slices.IndexFunc(mounts, func(m Mount) bool { return m.Target == mount.Target })
				if at < 0 {
					at = len(mounts)
					mounts = append(mounts, mount)
				}
				mounts[at].Disks = append(mounts[at].Disks, d.listIDs()...)
			}
		})
	}

	rank := func(m Mount) int { return min(len(m.Bind), 1) } // a bind mount follows its source
	slices.SortFunc(mounts, func(a, b Mount) int {
		return cmp.Or(rank(a)-rank(b), strings.Compare(a.Target, b.Target))
	})
	return mounts
}

// IDsBeneath returns every ID of the disks that carry a matching device. It returns none if one of
// these disks has no ID.
func IDsBeneath(devices []Device, matches func(*Device) bool) (ids []string) {
	for _, d := range physicalDisks(devices) {
		carries := false
		d.Walk(func(part *Device) { carries = carries || matches(part) })
		if !carries {
			continue
		}
		if len(d.listIDs()) == 0 {
			return nil
		}
		ids = append(ids, d.listIDs()...)
	}
	return ids
}

// Targets returns the mount points.
func Targets(mounts []Mount) (targets []string) {
	for _, m := range mounts {
		targets = append(targets, m.Target)
	}
	return targets
}

// scriptArgs returns the arguments of mount.sh.
func (m Mount) scriptArgs() []string {
	source, kind := "UUID="+m.UUID, m.Type
	if m.Bind != "" {
		source, kind = m.Bind, "none"
	}
	escape := strings.NewReplacer(`\`, `\134`, " ", `\040`, "\t", `\011`).Replace
	entry := fmt.Sprintf("%s %s %s %s 0 0", escape(source), escape(m.Target), kind, escape(m.Options))
	return []string{m.Target, m.UUID, source, kind, m.Options, entry}
}

// MountsNotIn returns the mounts that the others lack, or have with another file system.
func MountsNotIn(mounts, others []Mount) []Mount {
	return slices.DeleteFunc(slices.Clone(mounts), func(m Mount) bool {
		return slices.ContainsFunc(others, func(o Mount) bool {
			return o.Target == m.Target && o.UUID == m.UUID && o.Bind == m.Bind
		})
	})
}

// MergeMounts returns the recorded mounts, with the present ones in their place or behind them.
func MergeMounts(recorded, present []Mount) []Mount {
	all := slices.Clone(recorded)
	for _, m := range MountsNotIn(present, recorded) {
		if at := slices.Index(Targets(all), m.Target); at >= 0 {
			all[at] = m
		} else {
			all = append(all, m)
		}
	}
	return all
}

// MountLoss is the kind of loss that lets a node return without a mount that cannot be made.
const MountLoss = "mount"

// MountSteps returns the step that mounts the file systems on a new system, or none. The step
// passes over a file system that the node cannot mount, if its mount point is dispensable.
func MountSteps(m machine.Machine, mounts []Mount, dispensable []string) []lifecycle.Step {
	if len(mounts) == 0 {
		return nil
	}
	targets := strings.Join(Targets(mounts), ", ")
	return []lifecycle.Step{
		{
			ID:           "mounts",
			Effect:       lifecycle.Idempotent,
			Timeout:      step.SettleTimeout,
			Summary:      "mount " + targets + " from the kept disks again, and add what fstab lacks",
			Help:         "Make the file system available, as by installing LVM or unlocking it, then continue the job.",
			Precondition: m.CheckIdentity,
			Do: func(ctx context.Context) error {
				var missing []Mount
				for _, mount := range mounts {
					switch err := m.RunScript(ctx, "ncn.mount", mount.scriptArgs()...); {
					case slices.Contains(dispensable, mount.Target) && errors.As(err, new(*lifecycle.ExitError)):
						missing = append(missing, mount)
					case err != nil:
						return fmt.Errorf("%s is not mounted: %w (accept: %s:%[1]s)", mount.Target, err, MountLoss)
					}
				}
				if len(missing) > 0 {
					lifecycle.SetStepMessage(ctx, "accepted, and not mounted: "+strings.Join(Targets(missing), ", "))
				}
				return nil
			},
		},
	}
}
