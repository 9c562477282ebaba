package ceph

import (
	"context"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// pullImages pulls the Ceph and monitoring images from the site's registry before cephadm needs
// them (docs-csm, storage.add-node-to-ceph.yaml).
func (h Host) pullImages(ctx context.Context) error {
	if h.Registry == "" {
		return nil
	}
	out, err := h.Client.runOnOtherStorageNode(ctx, h.Machine.Node.Name, imagesScript)
	if err != nil {
		return err
	}

	images := slices.DeleteFunc(strings.Fields(out), func(image string) bool {
		return !strings.HasPrefix(image, h.Registry+"/")
	})
	if len(images) == 0 {
		return nil
	}
	return h.Machine.RunScript(ctx, "ncn.ceph-pull", machine.PrefixWithCount(images)...)
}

// awaitHealthArchivingCrashes waits until Ceph is healthy, archiving crash reports meanwhile.
// Daemons may crash once during deployment, and Ceph warns until their reports are archived
// (docs-csm, storage.ceph-health-check.yaml).
func (h Host) awaitHealthArchivingCrashes(ctx context.Context) error {
	node := h.Machine.Node.Name
	return lifecycle.Wait(ctx, "Ceph to be healthy", 2*h.Machine.PollInterval(), h.Machine.Timeouts.ForServices(),
		func(ctx context.Context) (bool, string, error) {
			status, err := h.Client.HostStatus(ctx, node)
			if err != nil {
				return false, status.DescribeUnhealthy(), err
			}
			if status.Crashed && !status.Healthy {
				lifecycle.SetStepMessage(ctx, "crash reports were archived; see ceph crash ls")
				_, err = h.Client.runOnOtherStorageNode(ctx, node, "ncn.ceph-archive")
			}
			return status.Healthy, status.DescribeUnhealthy(), err
		})
}
