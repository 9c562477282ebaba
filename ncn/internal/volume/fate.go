package volume

import (
	"cmp"
	"path"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle/internal/pathtree"
	"github.com/ncnkit/lifecycle/ncn/internal/disk"
)

// Fate describes what an installation does to the node's disks and files.
type Fate struct {
	ErasesAll bool                   // no disk is kept
	Erased    []string               // IDs of disks
	Mounts    []disk.Mount           // all mounts on non-system disks, from disk.FindMountsOffRoot
	Returning []disk.Mount           // the mounts that the new installation gets
	Data      []disk.Content         // from the node's newest survey
	IsSaved   func(path string) bool // whether the files at a path are restored
}

const remedyMove = "to keep the data, move it to another volume"

// DescribeLoss returns a clause that names the claim and says what happens to its data, and an
// instruction for keeping the data. Both are empty if the data is still available after the
// installation.
func (v Volume) DescribeLoss(f Fate) (loss, remedy string) {
	if f.ErasesAll {
		shares := slices.DeleteFunc(slices.Clone(f.Returning), func(m disk.Mount) bool { return !m.IsShare() })
		f = Fate{ErasesAll: true, IsSaved: f.IsSaved, Mounts: shares, Returning: shares}
	}

	if v.state == stateDevice {
		loss, remedy = v.describeLossOfDevice(f)
	} else {
		loss, remedy = v.describeLossOfFiles(f)
	}
	if loss == "" {
		loss, remedy = v.describeLossOfLink(f)
	}
	if loss == "" {
		loss, remedy = v.describeLossByFinalizer()
	}
	if loss == "" {
		return "", ""
	}

	if v.isReplica {
		remedy = "check that other nodes have healthy copies"
	}
	return v.DescribeOwner() + " " + loss, remedy
}

// DescribeOwner returns the subject for a sentence about the volume, such as "the claim shop/db".
func (v Volume) DescribeOwner() string {
	switch {
	case v.owner != "":
		return v.owner
	case v.Claim == "":
		return "the unclaimed volume"
	case !v.isBound:
		return "the retained volume of the deleted claim " + v.Claim
	}
	return "the claim " + v.Claim
}

// IsRestored reports whether the volume's data survives only because of the backup.
func (v Volume) IsRestored(f Fate) bool {
	withBackup, _ := v.DescribeLoss(f)
	f.IsSaved = func(string) bool { return false }
	without, _ := v.DescribeLoss(f)
	return withBackup == "" && without != ""
}

func (v Volume) describeLossOfFiles(f Fate) (loss, remedy string) {
	if v.state == stateUnknown {
		v.mounts = f.recordedMountPoints()
		v.nested = slices.DeleteFunc(slices.Clone(v.mounts), func(target string) bool {
			return !pathtree.IsWithin(target, v.path)
		})
	}

	for _, name := range append([]string{v.path}, v.nested...) {
		target := findInnermost(v.mounts, name)
		if f.keeps(name, target) {
			continue
		}

		loss = "loses its data at " + name
		if target != "" && !f.ErasesAll {
			loss += ", because the new system does not get the mount " + target
		}
		switch {
		case v.state == stateUnknown && !v.isPinned && v.owner == "":
			return "may have data at " + name + ", which would be lost", "check which node its pod ran on"
		case v.state == stateUnknown:
			return loss, "to keep the data, repair the node, or choose a backup that has it"
		case v.mount.isRemote():
			return "does not find its data, because the network file system at " + target + " is not mounted again",
				"check that the image or an action mounts it"
		case f.isSkippedByRestore(name):
			return loss, remedyMove
		}
		return loss, "to keep the data, add " + name + " to the paths of the backup"
	}
	return "", ""
}

func (v Volume) describeLossOfLink(f Fate) (loss, remedy string) {
	for _, link := range v.links {
		if !f.keeps(link, findInnermost(v.mounts, link)) {
			return "does not find its data at " + v.path + ", because the symbolic link " + link + " is erased",
				"to keep the link, add " + link + " to the paths of the backup, and allow links to its target"
		}
	}
	return "", ""
}

func (v Volume) describeLossOfDevice(f Fate) (loss, remedy string) {
	held := disk.Content{Disks: slices.Clone(v.disks)}
	for _, c := range f.Data {
		if v.isContent(c) {
			held.Disks = append(held.Disks, c.Disks...)
		}
	}

	place := cmp.Or(v.path, "a volume of "+v.driver)
	switch {
	case f.ErasesAll || held.IsOn(f.Erased):
		return "loses its data on " + place, remedyMove
	case len(held.Disks) == 0 || len(f.Erased) == 0:
		loss = "may lose its data on " + place + ", which is not known to be on a kept disk"
		remedy = "check which disk has the data"
		// Mention the finalizer too. Otherwise an operator who finds the data on a kept disk would
		// assume that the volume is safe.
		if deletion, advice := v.describeLossByFinalizer(); deletion != "" {
			return loss + ", and " + deletion, remedy + "; " + advice
		}
	}
	return loss, remedy
}

// describeLossByFinalizer describes the risk from the Node's finalizers. It applies even on a kept
// disk, because a rebuild deletes the Node, and TopoLVM then deletes the node's claims (topolvm,
// internal/controller/node_controller.go). TopoLVM sets its finalizer even with
// --skip-node-finalize, so the Node does not show whether the volume is safe.
func (v Volume) describeLossByFinalizer() (loss, remedy string) {
	if len(v.finalizers) == 0 {
		return "", ""
	}
	names := strings.Join(v.finalizers, ", ")
	loss = "may be deleted by a finalizer when the Node is replaced: " + names
	if strings.Contains(names, "topolvm") {
		return loss, "to keep the data, run topolvm-controller with --skip-node-finalize, and then accept this loss"
	}
	return loss, "check that the finalizer's controller keeps the volumes of a deleted Node"
}

// isContent reports whether c is the volume's device. It compares only names that are stable across
// device renumbering.
func (v Volume) isContent(c disk.Content) bool {
	if v.driver != "" {
		return !path.IsAbs(c.Name) && strings.HasSuffix(c.Name, "/"+v.handle)
	}
	id, _, _ := strings.Cut(strings.TrimPrefix(v.path, "/dev/disk/by-id/"), "-part")
	return v.path == "/dev/"+c.Name || v.path == "/dev/disk/by-uuid/"+c.Identity || c.IsOn([]string{id})
}

// keeps reports whether the new installation will have a file that is on the given mount.
func (f Fate) keeps(name, mountPoint string) bool {
	if slices.Contains(disk.Targets(f.Returning), mountPoint) {
		return true
	}
	return f.IsSaved(name) && !f.isSkippedByRestore(name)
}

// isSkippedByRestore reports whether a path is beneath a data mount of a kept disk.
func (f Fate) isSkippedByRestore(name string) bool {
	return slices.ContainsFunc(f.Mounts, func(m disk.Mount) bool {
		return pathtree.IsWithin(name, m.Target) && m.IsData() && !m.IsOn(f.Erased)
	})
}

func (f Fate) recordedMountPoints() []string {
	targets := disk.Targets(f.Mounts)
	for _, c := range f.Data {
		if path.IsAbs(c.Name) {
			targets = append(targets, c.Name)
		}
	}
	return targets
}
