package disk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/pathtree"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// Mount is a mounted file system. A new installation must remount the file systems on kept disks.
// Otherwise local volumes would start out empty, on a disk that the next rebuild erases.
type Mount struct {
	Target  string   `json:"target"`
	UUID    string   `json:"uuid"`
	Type    string   `json:"type"`
	Options string   `json:"options"`
	Bind    string   `json:"bind,omitempty"`  // the source of a bind mount
	Disks   []string `json:"disks,omitempty"` // all IDs of the underlying disks
	// Source is set instead of UUID and Disks for a share, such as "filer:/export".
	Source string `json:"source,omitempty"`

	root        string // the mounted directory of the file system
	inFstab     bool
	isSubvolume bool // root is a btrfs subvolume
}

// IsOn reports whether any part of the file system is on one of the disks.
func (m Mount) IsOn(ids []string) bool {
	return slices.ContainsFunc(ids, func(id string) bool { return containsID(m.Disks, id) })
}

// stateDirs hold installation-specific state, which would break the next installation.
var stateDirs = []string{
	"/boot", "/efi", "/etc", "/usr", "/tmp", "/var/tmp", "/var/crash", "/var/log", "/var/lib/dpkg", "/var/lib/rpm",
	"/var/lib/kubelet", "/var/lib/containerd", "/var/lib/containers", "/var/lib/docker", "/var/lib/etcd",
	"/var/lib/lifecycle",
}

// HasOnlyState reports whether the mount holds state of the old installation, and no other data.
func (m Mount) HasOnlyState() bool {
	isInside := func(dir string) bool { return pathtree.IsWithin(m.Target, dir) }
	return !m.IsShare() && slices.ContainsFunc(stateDirs, isInside) // a share at /usr/local is the site's
}

// HasStateAndData reports whether the mount is a parent of a state directory, as /var is, and so
// may hold both state and data.
func (m Mount) HasStateAndData() bool {
	isOnMount := func(dir string) bool { return pathtree.IsWithin(dir, m.Target) }
	return !m.HasOnlyState() && slices.ContainsFunc(stateDirs, isOnMount)
}

// IsData reports whether the mount holds only data, so that a new installation can reuse it.
func (m Mount) IsData() bool { return !m.HasOnlyState() && !m.HasStateAndData() }

// CanBeMounted reports whether a new installation can find the file system.
func (m Mount) CanBeMounted() bool { return m.UUID != "" || m.IsShare() }

// isTransient reports whether the mount belongs to a pod or to removable media.
func (m Mount) isTransient() bool {
	isPodVolume := strings.Contains(m.Target, "/pods/") && strings.Contains(m.Target, "/volume")
	isPluginMount := strings.Contains(m.Target, "/plugins/kubernetes.io/")
	hasTransientTarget := isPodVolume || isPluginMount ||
		pathtree.IsWithin(m.Target, "/run") || pathtree.IsWithin(m.Target, "/media")
	return !m.inFstab && hasTransientTarget
}

// ListDevicesWithMounts is like ListBlockDevices, but also reads the details and all mounts of each
// device. lsblk shows only the newest mount, which often belongs to a pod. A last, nameless device
// holds the shares.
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
	return append(devices, parseShares(string(out.Stdout))), nil
}

// addMounts parses the output of mounts.sh, and adds the mounts and details to the devices.
func addMounts(devices []Device, listing string) {
	parsed := parseDetails(listing)
	// findmnt names only one device of a btrfs file system, so those are keyed by UUID.
	keyOf := func(device string) string { return cmp.Or(parsed.btrfs[parsed.devices[device].kernelName], device) }
	byDevice := map[string][]Mount{}
	subvolumes := map[string][]subvolume{}
	fstab := map[string][]string{}
	for line := range strings.Lines(listing) {
		switch f := splitEscaped(line); {
		case f[0] == "mounted" && len(f) == 7:
			mount := Mount{Target: f[1], root: f[3], UUID: f[4], Type: f[5], Options: portableOptions(f[6])}
			mount.isSubvolume = slices.Contains(strings.Split(f[6], ","), "subvol="+mount.root)
			byDevice[keyOf(f[2])] = append(byDevice[keyOf(f[2])], mount)
		case f[0] == "fstab" && len(f) >= 3:
			fstab[f[1]] = append(f[2:], "") // the options may be missing
		case f[0] == "subvolume" && len(f) >= 4:
			found := subvolume{id: f[2], path: path.Join("/", strings.Join(f[3:], " "))}
			subvolumes[keyOf(f[1])] = append(subvolumes[keyOf(f[1])], found)
		}
	}

	for i := range devices {
		devices[i].Walk(func(d *Device) {
			d.details = parsed.describe(d)
			d.subvolumes = subvolumes[keyOf(d.Name)]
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

// portableOptions returns the options to use for a mount that is not in fstab. It drops most of the
// options shown, because another kernel may reject this kernel's defaults.
func portableOptions(shown string) string {
	kept := slices.DeleteFunc(strings.Split(shown, ","), func(option string) bool {
		isKept := slices.Contains([]string{"ro", "rw", "nosuid", "nodev", "noexec", "noatime", "prjquota"}, option)
		return !isKept && !strings.HasPrefix(option, "subvol=")
	})
	return strings.Join(append(kept, "nofail"), ",")
}

// persistentMounts returns the device's mounts that are in fstab. If there are none, it returns the
// oldest mount that is neither transient nor a bind mount of a subdirectory.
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

// FindMountsOffRoot returns the NFS shares and the persistent mounts on non-system disks, in an
// order in which they can be mounted. The devices must come from ListDevicesWithMounts.
func FindMountsOffRoot(devices []Device) (mounts []Mount) {
	mounts, _ = listShares(devices)
	for _, d := range physicalDisks(devices) {
		if d.holdsSystem() {
			continue
		}
		d.Walk(func(part *Device) {
			for _, mount := range part.persistentMounts() {
				if !mount.inFstab && !d.isLocal() {
					continue
				}
				i := slices.IndexFunc(mounts, func(m Mount) bool { return m.Target == mount.Target })
				if i < 0 {
					i = len(mounts)
					mounts = append(mounts, mount)
				}
				mounts[i].Disks = append(mounts[i].Disks, d.listIDs()...)
			}
		})
	}
	return sortForMounting(mounts)
}

func sortForMounting(mounts []Mount) []Mount {
	rank := func(m Mount) int { return min(len(m.Bind), 1) } // bind mounts come after their sources
	slices.SortFunc(mounts, func(a, b Mount) int {
		return cmp.Or(rank(a)-rank(b), strings.Compare(a.Target, b.Target))
	})
	return mounts
}

// IDsBeneath returns all IDs of the disks that hold a matching device, or nil if one of those disks
// has no ID.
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
	source, uuid, kind := "UUID="+m.UUID, m.UUID, m.Type
	if m.IsShare() {
		source, uuid = m.Source, "-"
	}
	if m.Bind != "" {
		source, kind = m.Bind, "none"
	}
	escape := strings.NewReplacer(`\`, `\134`, " ", `\040`, "\t", `\011`).Replace
	entry := fmt.Sprintf("%s %s %s %s 0 0", escape(source), escape(m.Target), kind, escape(m.Options))
	return []string{m.Target, uuid, source, kind, m.Options, entry}
}

// MountsNotIn returns the mounts that are missing from others, or have a different source there.
func MountsNotIn(mounts, others []Mount) []Mount {
	return slices.DeleteFunc(slices.Clone(mounts), func(m Mount) bool {
		return slices.ContainsFunc(others, func(o Mount) bool {
			return o.Target == m.Target && o.UUID == m.UUID && o.Bind == m.Bind
		})
	})
}

// MergeMounts returns the union of the recorded and the present mounts. A present mount replaces a
// recorded one with the same target, and is appended otherwise.
func MergeMounts(recorded, present []Mount) []Mount {
	all := slices.Clone(recorded)
	for _, m := range MountsNotIn(present, recorded) {
		if i := slices.Index(Targets(all), m.Target); i >= 0 {
			all[i] = m
		} else {
			all = append(all, m)
		}
	}
	return all
}

// MountLoss is the kind of loss that an operator accepts to return a node to service without a file
// system that cannot be mounted.
const MountLoss = "mount"

// IsOnAny reports whether an absolute path is at or beneath one of the mount points.
func IsOnAny(mounts []Mount, name string) bool {
	return slices.ContainsFunc(mounts, func(m Mount) bool { return strings.HasPrefix(name+"/", m.Target+"/") })
}

// MountSteps returns the step that mounts the file systems on a new installation, or nil if there
// are none. The step skips a file system that fails to mount if its mount point is in dispensable.
func MountSteps(m machine.Machine, mounts []Mount, dispensable []string) []lifecycle.Step {
	if len(mounts) == 0 {
		return nil
	}

	targets := strings.Join(Targets(mounts), ", ")
	if !slices.ContainsFunc(mounts, Mount.IsShare) {
		targets += " from the kept disks"
	}
	return []lifecycle.Step{
		{
			ID:      "mounts",
			Effect:  lifecycle.Idempotent,
			Timeout: step.SettleTimeout,
			Summary: "remount " + targets + " and add missing fstab entries",
			Help: "Make the file system available, for example by installing LVM or unlocking it, " +
				"then continue the job.",
			Precondition: m.CheckIdentity,
			Do: func(ctx context.Context) error {
				var missing []Mount
				for _, mount := range mounts {
					switch err := m.RunScript(ctx, "ncn.mount", mount.scriptArgs()...); {
					case slices.Contains(dispensable, mount.Target) && errors.As(err, new(*lifecycle.ExitError)):
						missing = append(missing, mount)
					case err != nil:
						refusal := fmt.Errorf("%s is not mounted: %w (loss ID: %s:%[1]s)", mount.Target, err, MountLoss)
						return lifecycle.WrapOption(refusal, "Consent.Accept["+MountLoss+":"+mount.Target+"]")
					}
				}

				if len(missing) > 0 {
					lifecycle.SetStepMessage(ctx, "not mounted (loss accepted): "+strings.Join(Targets(missing), ", "))
				}
				return nil
			},
		},
	}
}
