package ceph

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

const (
	loadImages    = "/srv/cray/scripts/common/pre-load-images.sh"
	bootstrapCeph = "storage-ceph-cloudinit.sh" // creates a new cluster, and may erase the disks of this one
)

// FirstBoot checks and changes the settings in BSS for the first boot of a storage node. A storage
// node is armed only to destroy its OSDs, because an armed boot erases their disks.
type FirstBoot struct {
	BSS  bss.API
	Node lifecycle.Node
	// GlobalData is what the plan writes into the meta-data of Global.
	GlobalData map[string]any
	// DestroysOSDs permits the plan's own step "arm".
	DestroysOSDs bool
	// CorrectsBSS means that the plan begins with [FirstBoot.DisableClusterBootstrapStep].
	CorrectsBSS bool
}

// CheckDiskWipeNotArmed refuses a node whose next boot would erase all its disks.
func (f FirstBoot) CheckDiskWipeNotArmed(ctx context.Context) error {
	if f.DestroysOSDs && step.Succeeded(ctx, "arm") {
		return nil
	}
	e, err := f.BSS.Get(ctx, f.Node.XName)
	if err == nil && bss.IsDiskWipeArmed(e) {
		return lifecycle.Precondition.Errorf(
			"its next boot would destroy its OSDs, because metal.no-wipe is not 1: disarm it (operation disarm)")
	}
	return err
}

// CheckKeepsOSDs refuses to reinstall a storage node whose next boot might destroy its OSDs.
func (f FirstBoot) CheckKeepsOSDs(ctx context.Context) error {
	refuse := lifecycle.Precondition.Errorf
	if err := f.CheckDiskWipeNotArmed(ctx); err != nil {
		return err
	}
	if erase, set := f.GlobalData["wipe-ceph-osds"]; set && erase != "no" {
		return refuse("the global data would set wipe-ceph-osds to %v: leave it out", erase)
	}
	if f.CorrectsBSS && lifecycle.InDryRun(ctx) {
		return nil
	}
	e, err := f.BSS.Get(ctx, f.Node.XName)
	if err != nil {
		return err
	}
	if commands, _ := bss.GetUserData(e, "runcmd"); strings.Contains(fmt.Sprint(commands), bootstrapCeph) {
		return refuse("its first boot would make a new Ceph cluster: take %s out of runcmd in its user-data",
			bootstrapCeph)
	}
	global, err := f.BSS.Get(ctx, bss.Global)
	if err != nil {
		return err
	}
	if erase, _ := bss.GetMetaData(global, "wipe-ceph-osds"); erase != "no" {
		return refuse("wipe-ceph-osds is %v in the meta-data of Global: set it to \"no\"", erase)
	}
	return nil
}

// DisableClusterBootstrapStep removes the settings from BSS with which a storage node makes a new
// Ceph cluster at its boot, and erases the disks of this one. The installation of the whole cluster
// may have left them.
func (f FirstBoot) DisableClusterBootstrapStep() lifecycle.Step {
	return lifecycle.Step{
		ID: "keep-osds", Effect: lifecycle.Idempotent,
		Summary: "let " + f.Node.Name + " join the existing Ceph cluster when it boots",
		Help:    "Check BSS.",
		Do: func(ctx context.Context) error {
			err := bss.Update(ctx, f.BSS, bss.Global, func(e *bss.Entry) error {
				return bss.SetMetaData(e, "wipe-ceph-osds", "no")
			})
			if err != nil {
				return err
			}
			return bss.Update(ctx, f.BSS, f.Node.XName, func(e *bss.Entry) error {
				value, _ := bss.GetUserData(*e, "runcmd")
				commands, _ := value.([]any)
				rest := slices.DeleteFunc(slices.Clone(commands), func(c any) bool {
					return strings.Contains(fmt.Sprint(c), bootstrapCeph)
				})
				if len(rest) == len(commands) {
					return nil
				}
				return bss.SetUserData(e, "runcmd", rest)
			})
		},
	}
}

// EnableImagePreloadStep makes all storage nodes load Ceph's images at their first boot.
func (f FirstBoot) EnableImagePreloadStep(inventory lifecycle.Inventory) lifecycle.Step {
	return lifecycle.Step{
		ID: "preload-images", Effect: lifecycle.Idempotent, Timeout: step.SettleTimeout,
		Summary: "make storage nodes load Ceph's images when they are rebuilt",
		Help:    "Check BSS.",
		Do: func(ctx context.Context) error {
			nodes, err := inventory.Nodes(ctx)
			if err != nil {
				return err
			}
			for _, n := range nodes {
				if n.Role != lifecycle.Storage {
					continue
				}
				if err := bss.Update(ctx, f.BSS, n.XName, addImagePreload); err != nil {
					return err
				}
			}
			return nil
		},
	}
}

// addImagePreload changes the commands that a storage node runs at its first boot, so that they
// load Ceph's images.
func addImagePreload(e *bss.Entry) error {
	value, _ := bss.GetUserData(*e, "runcmd")
	old, _ := value.([]any)
	var commands []any
	for _, c := range old {
		text := fmt.Sprint(c)
		if strings.Contains(text, bootstrapCeph) || strings.Contains(text, "cray-node-exporter-1.2.2") ||
			strings.Contains(text, loadImages) {
			continue
		}
		commands = append(commands, c)
	}
	at := slices.IndexFunc(commands, func(c any) bool {
		return strings.Contains(fmt.Sprint(c), "update_ca_certs.py")
	}) + 1
	return bss.SetUserData(e, "runcmd", slices.Insert(commands, at, any(loadImages)))
}
