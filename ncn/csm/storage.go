package csm

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/ncn"
)

// The initial cluster installation leaves these settings in BSS. With them, a storage node creates
// a new Ceph cluster at its first boot and erases the disks of the existing one.
const (
	bootstrapCeph = "storage-ceph-cloudinit.sh" // in runcmd
	wipeOSDsKey   = "wipe-ceph-osds"            // in Global
)

// checkOrderKeepsOSDs rejects an order that endangers the OSDs in a way that the keep-osds action
// cannot correct. next is the image that the node will boot.
func checkOrderKeepsOSDs(o ncn.InstallOrder, next ncn.ImageRef) error {
	if erase, isSet := o.GlobalData[wipeOSDsKey]; isSet && erase != "no" {
		return lifecycle.Precondition.Errorf("the global data would set %s to %v: remove that key", wipeOSDsKey, erase)
	}
	// The image's generation determines how it is installed.
	if !isOldImage(next) && !strings.HasPrefix(next.String(), newImages+"/") {
		return lifecycle.Precondition.Errorf(
			"the generation of the image %q is unknown: specify an image in ncn-images or boot-images", next)
	}
	return nil
}

// checkJoinsExistingCeph blocks a storage node whose first boot might destroy OSDs.
func (p *plugin) checkJoinsExistingCeph(ctx context.Context, node lifecycle.Node) error {
	if lifecycle.InDryRun(ctx) { // the keep-osds action has not run
		return nil
	}

	entry, err := p.BSS.Get(ctx, node.XName)
	if err != nil {
		return err
	}
	if hasFirstBootCommand(entry, bootstrapCeph) {
		return lifecycle.Precondition.Errorf(
			"its first boot would make a new Ceph cluster: take %s out of runcmd in its user-data", bootstrapCeph)
	}

	erase, err := p.readGlobalData(ctx, wipeOSDsKey)
	if err != nil {
		return err
	}
	if erase != "no" {
		return lifecycle.Precondition.Errorf(`%s is %v in the meta-data of Global: set it to "no"`, wipeOSDsKey, erase)
	}
	return nil
}

func hasFirstBootCommand(e bss.Entry, text string) bool {
	commands, _ := bss.GetUserData(e, "runcmd")
	return strings.Contains(fmt.Sprint(commands), text)
}

// firstBootCommandsWithout returns runcmd without the commands that contain one of the texts.
func firstBootCommandsWithout(e bss.Entry, texts ...string) []any {
	value, _ := bss.GetUserData(e, "runcmd")
	commands, _ := value.([]any)
	return slices.DeleteFunc(slices.Clone(commands), func(c any) bool {
		return slices.ContainsFunc(texts, func(text string) bool { return strings.Contains(fmt.Sprint(c), text) })
	})
}

// disableClusterBootstrap turns off both bootstrap settings, as HPE's procedures do (docs-csm:
// set-no-wipe.yaml, patch-ceph-runcmd.py).
func (p *plugin) disableClusterBootstrap(t ncn.Task) []lifecycle.Step {
	if !t.Outline.Erases {
		return nil
	}
	return []lifecycle.Step{{
		Effect:  lifecycle.Idempotent,
		Summary: "configure " + t.Node.Name + " to join the existing Ceph cluster when it boots",
		Help:    "Check BSS.",
		Do: func(ctx context.Context) error {
			if err := p.setGlobalData(ctx, map[string]any{wipeOSDsKey: "no"}); err != nil {
				return err
			}
			return bss.Update(ctx, p.BSS, t.Node.XName, func(e *bss.Entry) error {
				if !hasFirstBootCommand(*e, bootstrapCeph) {
					return nil
				}
				return bss.SetUserData(e, "runcmd", firstBootCommandsWithout(*e, bootstrapCeph))
			})
		},
	}}
}

func cleanUpImages(t ncn.Task) []lifecycle.Step {
	if !t.Outline.Erases {
		return nil
	}
	return []lifecycle.Step{{
		Effect: lifecycle.Idempotent, Summary: "remove unused images from the boot partition of " + t.Node.Name,
		Help:         "Run /srv/cray/scripts/metal/cleanup-live-images.sh on the node.",
		Precondition: t.CheckSameBoot,
		Do:           func(ctx context.Context) error { return machineOf(t).runScript(ctx, "csm.image-cleanup") },
	}}
}

// setUpStorageServices sets up the services that the first boot of a storage node leaves out
// (docs-csm, workflows/templates: storage.add-to-haproxy-keepalived.yaml and
// storage.wait-for-cfs.yaml).
func setUpStorageServices(t ncn.Task) []lifecycle.Step {
	if !followsInstallation(t) {
		return nil
	}

	m := machineOf(t)
	setUp := func(id, resource, summary, help string, do func(context.Context) error) lifecycle.Step {
		return lifecycle.Step{
			ID: id, Effect: lifecycle.Idempotent, Timeout: settleTimeout, Summary: summary,
			Help:         help + ", then run the operation post-rebuild.",
			Done:         func(ctx context.Context) (bool, error) { return m.has(ctx, resource) },
			Precondition: t.CheckIdentity,
			Do:           do,
		}
	}

	steps := []lifecycle.Step{setUp("s3-balancer", s3Balancer,
		"enable Ceph's units, haproxy and keepalived on "+m.Name, "Check haproxy and keepalived", m.startS3Balancer)}
	if slices.Contains([]string{"ncn-s001", "ncn-s002", "ncn-s003"}, m.Name) {
		steps = append(steps, setUp("admin-conf", adminConf, "copy admin.conf from a master to "+m.Name,
			"Check /etc/kubernetes/admin.conf on the masters", m.copyKubeconfigFromMaster))
	}
	return append(steps, setUp("spire", spireAgent, "join "+m.Name+" to Spire, from a master",
		"Check the Spire pods", m.joinSpire))
}

func (m machine) startS3Balancer(ctx context.Context) error {
	if err := m.runScript(ctx, "csm.s3-balancer"); err != nil {
		return err
	}
	return m.waitFor(ctx, s3Balancer, "see systemctl status haproxy keepalived, then run the operation post-rebuild")
}

func (m machine) copyKubeconfigFromMaster(ctx context.Context) error {
	return m.runOnAnyMaster(ctx, scripts.Command("csm.admin-conf"), func(conf []byte) error {
		install := scripts.Command("csm.admin-conf-install", fmt.Sprintf("%x", sha256.Sum256(conf)))
		install.Stdin = bytes.NewReader(conf)
		if _, err := m.run(ctx, install); err != nil {
			return err
		}
		return m.waitFor(ctx, adminConf, "check /etc/kubernetes/admin.conf, then run the operation post-rebuild")
	})
}

func (m machine) joinSpire(ctx context.Context) error {
	keys, err := m.query(ctx, scripts.Command("csm.public-keys"))
	if err != nil {
		return err
	}
	lines := strings.FieldsFunc(keys, func(r rune) bool { return r == '\n' })
	join := scripts.Command("csm.spire-join", append([]string{m.Name}, withCount(lines)...)...)
	return m.runOnAnyMaster(ctx, join, func([]byte) error {
		return m.waitFor(ctx, spireAgent, "see systemctl status spire-agent, then run the operation post-rebuild")
	})
}

// runOnAnyMaster tries a command on each master until it succeeds, and passes its output to
// onSuccess. It does nothing if the inventory has no masters.
func (m machine) runOnAnyMaster(ctx context.Context, cmd lifecycle.Command, onSuccess func([]byte) error) error {
	masters, err := m.listRole(ctx, lifecycle.Master)
	for _, master := range masters {
		var out lifecycle.Result
		if out, err = master.run(ctx, cmd); err == nil {
			return onSuccess(out.Stdout)
		}
	}
	if err == nil {
		lifecycle.SetStepMessage(ctx, "skipped: the inventory has no master")
	}
	return err
}

// checkMasterHasSpireScript blocks a storage node that would be unable to rejoin Spire.
func checkMasterHasSpireScript(ctx context.Context, t ncn.Task) error {
	hasMasters := false
	master, err := machineOf(t).findMaster(ctx, func(features []string) bool {
		hasMasters = true
		return slices.Contains(features, featureSpireScript)
	})
	if master != nil {
		return nil
	}
	if !hasMasters { // no master responded, or the inventory has none
		return err
	}
	return lifecycle.Precondition.Errorf("no master has /opt/cray/platform-utils/spire/fix-spire-on-storage.sh, " +
		"which joins the node to Spire; install the package platform-utils")
}

// checkCephImagesNotLocal rejects an image for CSM 1.4 or later while Ceph's container images exist
// only in the storage nodes' local registries (docs-csm 1.4, Stage_0_Prerequisites.md).
func checkCephImagesNotLocal(ctx context.Context, t ncn.Task) error {
	if t.Outline.To.Path != newImages {
		return nil
	}
	peers, err := machineOf(t).listPeers(ctx, lifecycle.Storage)
	for _, peer := range peers {
		var images string
		if images, err = peer.query(ctx, scripts.Command("csm.ceph-images")); err != nil {
			continue
		}
		for image := range strings.FieldsSeq(images) {
			if strings.HasPrefix(image, "localhost") {
				return lifecycle.Precondition.Errorf("Ceph uses the local image %.200s, which the rebuilt node would "+
					"not have; move the images to Nexus with ceph-upgrade-tool.py and "+
					"redeploy_monitoring_stack_to_nexus.sh of docs-csm", image)
			}
		}
		break // one node's response covers the whole cluster
	}
	return err
}
