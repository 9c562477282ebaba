package ceph

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// SetUpAuxiliaryServicesSteps set up the services that the first boot of a storage node leaves out
// (docs-csm, workflows/templates: storage.add-to-haproxy-keepalived.yaml and
// storage.wait-for-cfs.yaml).
func (h Host) SetUpAuxiliaryServicesSteps() []lifecycle.Step {
	name := h.Machine.Node.Name
	setUp := func(id, offer, summary, help string, do func(context.Context) error) lifecycle.Step {
		return lifecycle.Step{
			ID: id, Effect: lifecycle.Idempotent, Timeout: step.SettleTimeout, Summary: summary,
			Help:         help + ", then run the operation post-rebuild.",
			Done:         func(ctx context.Context) (bool, error) { return h.Machine.HasFileOrService(ctx, offer) },
			Precondition: h.Machine.CheckIdentity,
			Do:           do,
		}
	}
	steps := []lifecycle.Step{setUp("s3-balancer", machine.S3Balancer,
		"enable Ceph's units, haproxy and keepalived on "+name, "Check haproxy and keepalived", h.startS3LoadBalancer)}
	if slices.Contains([]string{"ncn-s001", "ncn-s002", "ncn-s003"}, name) {
		steps = append(steps, setUp("admin-conf", machine.AdminConf,
			"copy admin.conf from a master to "+name, "Check /etc/kubernetes/admin.conf on the masters",
			h.copyKubeconfigFromMaster))
	}
	return append(steps, setUp("spire", "spire-agent",
		"join "+name+" to Spire, from a master", "Check the pods of Spire", h.joinSpire))
}

func (h Host) startS3LoadBalancer(ctx context.Context) error {
	if _, err := h.Machine.RunWithLeaseCheck(ctx, machine.ScriptCommand("ncn.s3-balancer")); err != nil {
		return err
	}
	return h.Machine.WaitForFileOrService(ctx, machine.S3Balancer,
		"see systemctl status haproxy keepalived, then run the operation post-rebuild")
}

func (h Host) copyKubeconfigFromMaster(ctx context.Context) error {
	return h.runOnMaster(ctx, machine.ScriptCommand("ncn.admin-conf"), func(conf []byte) error {
		install := machine.ScriptCommand("ncn.admin-conf-install", fmt.Sprintf("%x", sha256.Sum256(conf)))
		install.Stdin = bytes.NewReader(conf)
		if _, err := h.Machine.RunWithLeaseCheck(ctx, install); err != nil {
			return err
		}
		return h.Machine.WaitForFileOrService(ctx, machine.AdminConf,
			"check /etc/kubernetes/admin.conf, then run the operation post-rebuild")
	})
}

func (h Host) joinSpire(ctx context.Context) error {
	out, err := h.Machine.RunWithLeaseCheck(ctx, machine.ScriptCommand("ncn.public-keys"))
	if err != nil {
		return err
	}
	keys := strings.FieldsFunc(string(out.Stdout), func(r rune) bool { return r == '\n' })
	return h.runOnMaster(ctx, machine.ScriptCommand("ncn.spire-join",
		append([]string{h.Machine.Node.Name}, machine.PrefixWithCount(keys)...)...), func([]byte) error {
		return h.Machine.WaitForFileOrService(ctx, "spire-agent",
			"see systemctl status spire-agent, then run the operation post-rebuild")
	})
}

// runOnMaster runs a command on the first master where it succeeds, and passes the output to then.
// If the inventory has no masters, runOnMaster does nothing.
func (h Host) runOnMaster(ctx context.Context, cmd lifecycle.Command, then func([]byte) error) error {
	nodes, err := h.Client.Inventory.Nodes(ctx)
	for _, n := range nodes {
		if n.Role != lifecycle.Master {
			continue
		}
		var out lifecycle.Result
		if out, err = h.Machine.Peer(n).RunWithLeaseCheck(ctx, cmd); err == nil {
			return then(out.Stdout)
		}
	}
	if err == nil {
		lifecycle.SetStepMessage(ctx, "skipped: the inventory has no master")
	}
	return err
}
