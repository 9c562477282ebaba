package ncn

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/gate"
)

// storageServices sets up the services that the first boot of a storage node leaves out (docs-csm,
// workflows/templates: storage.add-to-haproxy-keepalived.yaml and storage.wait-for-cfs.yaml).
type storageServices struct {
	site     *Site
	node     lifecycle.Node
	identify func(context.Context) error
}

func storageServiceSteps(w *work) []lifecycle.Step {
	s := storageServices{w.site, w.facts.Node, w.identify}
	name := s.node.Name
	steps := []lifecycle.Step{
		s.step("s3-balancer", gate.S3Balancer, "enable Ceph's units, haproxy and keepalived on "+name, s.startBalancer),
	}
	if slices.Contains([]string{"ncn-s001", "ncn-s002", "ncn-s003"}, name) {
		steps = append(steps, s.step("admin-conf", gate.AdminConf, "copy admin.conf from a master to "+name, s.copyAdminConf))
	}
	return append(steps, s.step("spire", "spire-agent", "have a master join "+name+" to Spire", s.joinSpire))
}

func (s storageServices) step(id, offer, summary string, do func(context.Context) error) lifecycle.Step {
	return lifecycle.Step{
		ID: id, Effect: lifecycle.Idempotent, Timeout: settleTimeout, Summary: summary,
		Done:   func(ctx context.Context) (bool, error) { return s.site.offers(ctx, s.node, offer) },
		Before: s.identify,
		Do:     do,
	}
}

func (s storageServices) run(ctx context.Context, on lifecycle.Node, cmd lifecycle.Command) ([]byte, error) {
	if err := lifecycle.CheckLease(ctx); err != nil {
		return nil, err
	}
	out, err := s.site.Exec.Run(ctx, on, cmd)
	return out.Stdout, explainExec(err, on.Name)
}

func (s storageServices) startBalancer(ctx context.Context) error {
	if _, err := s.run(ctx, s.node, command("ncn.s3-balancer")); err != nil {
		return err
	}
	return s.site.waitOffer(ctx, s.node, gate.S3Balancer, "see systemctl status haproxy keepalived, then run the operation post-rebuild")
}

func (s storageServices) copyAdminConf(ctx context.Context) error {
	return s.onMaster(ctx, command("ncn.admin-conf"), func(conf []byte) error {
		install := command("ncn.admin-conf-install", fmt.Sprintf("%x", sha256.Sum256(conf)))
		install.Stdin = bytes.NewReader(conf)
		if _, err := s.run(ctx, s.node, install); err != nil {
			return err
		}
		return s.site.waitOffer(ctx, s.node, gate.AdminConf, "check /etc/kubernetes/admin.conf, then run the operation post-rebuild")
	})
}

func (s storageServices) joinSpire(ctx context.Context) error {
	out, err := s.run(ctx, s.node, command("ncn.public-keys"))
	if err != nil {
		return err
	}
	keys := strings.FieldsFunc(string(out), func(r rune) bool { return r == '\n' })
	return s.onMaster(ctx, command("ncn.spire-join", append([]string{s.node.Name}, counted(keys)...)...), func([]byte) error {
		return s.site.waitOffer(ctx, s.node, "spire-agent", "see systemctl status spire-agent, then run the operation post-rebuild")
	})
}

// onMaster runs a command on any master that can, and passes the output to then. With an
// inventory that has no masters, onMaster does nothing.
func (s storageServices) onMaster(ctx context.Context, cmd lifecycle.Command, then func([]byte) error) error {
	nodes, err := s.site.Inventory.Nodes(ctx)
	for _, n := range nodes {
		if n.Role != lifecycle.Master {
			continue
		}
		var out []byte
		if out, err = s.run(ctx, n, cmd); err == nil {
			return then(out)
		}
	}
	if err == nil {
		lifecycle.Remark(ctx, "skipped: the inventory has no master")
	}
	return err
}
