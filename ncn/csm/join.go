package csm

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

// A new master or worker copies the join command from the first master once, and then retries it
// forever. The token is valid for a day and the uploaded certificates for two hours, and only a
// cron job renews them (docs-csm, known issue kubeadm_join_token_missing_during_ncn_rebuild). The
// run therefore renews the command twice: before the wipe, to verify that renewal works, and again
// before the boot.

func (p *plugin) renewJoinCommand(t ncn.Task) []lifecycle.Step {
	if !t.Outline.Erases {
		return nil
	}
	return []lifecycle.Step{{
		Effect: lifecycle.Idempotent, Timeout: settleTimeout,
		Summary: "renew the Kubernetes join command for " + t.Node.Name + " on the first master",
		Help:    "Run promote-initial-master.sh of docs-csm on the first master, and repair what fails.",
		Do: func(ctx context.Context) error {
			select { // concurrent renewals would see each other's empty files
			case p.joinRenewal <- struct{}{}:
				defer func() { <-p.joinRenewal }()
			case <-ctx.Done():
				return ctx.Err()
			}
			return p.renewOnFirstMaster(ctx, t)
		},
	}}
}

func (p *plugin) renewOnFirstMaster(ctx context.Context, t ncn.Task) error {
	masters, err := machineOf(t).listRole(ctx, lifecycle.Master)
	if err != nil {
		return err
	}
	if len(masters) == 0 {
		lifecycle.SetStepMessage(ctx, "skipped: the inventory has no master")
		return nil
	}

	name, err := p.readFirstMaster(ctx)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(masters, func(m machine) bool { return m.Name == name })
	switch {
	case i < 0:
		return lifecycle.Precondition.Errorf("the first master %.100q is not in the inventory; correct %s in the "+
			"meta-data of Global", name, firstMasterKey)
	case name == t.Node.Name:
		return p.checkNotFirstMaster(ctx, t.Node)
	}
	return renewOrPromote(ctx, t, masters[i])
}

// renewOrPromote renews the join command. If that fails, it falls back to HPE's fix, the promotion
// script, which also restores the cron job.
//
// The fallback is needed because on some images the first master's script renews the token but
// never uploads the certificates (node-images, kubernetes-cloudinit.sh). Uploading them separately
// does not help, because their key would not match the one in the join command.
func renewOrPromote(ctx context.Context, t ncn.Task, first machine) error {
	err := renew(ctx, t, first)
	isFixable := errors.As(err, new(*lifecycle.ExitError)) || errors.Is(err, lifecycle.Precondition)
	if !isFixable {
		return err
	}

	promoteErr := promote(ctx, t, first)
	if promoteErr == nil {
		promoteErr = checkCertificatesExist(ctx, t, first)
	}
	if promoteErr != nil {
		return lifecycle.Precondition.Errorf("the join command cannot be renewed: %s; "+
			"promote-initial-master.sh also failed: %w; run that script on %s, and repair what fails",
			err.Error(), promoteErr, first.Name)
	}
	return nil
}

// renew runs the first master's renewal script, and verifies the certificates that a master needs.
func renew(ctx context.Context, t ncn.Task, first machine) error {
	out, err := first.run(ctx, scripts.Command("csm.renew-join"))
	if err != nil {
		return err
	}
	if t.Node.Role == lifecycle.Master && strings.TrimSpace(string(out.Stdout)) != "uploaded" {
		return lifecycle.Precondition.Errorf("%s has not uploaded the certificates with the command's key", first.Name)
	}
	return checkCertificatesExist(ctx, t, first)
}

// checkCertificatesExist blocks a master that would be unable to fetch the control plane
// certificates. CSM's scripts ignore a failed upload.
func checkCertificatesExist(ctx context.Context, t ncn.Task, first machine) error {
	if t.Node.Role != lifecycle.Master {
		return nil
	}
	exists, err := first.has(ctx, "kubeadm-certs")
	if err != nil {
		return err
	}
	if !exists {
		return lifecycle.Precondition.Errorf("the Secret kubeadm-certs is missing")
	}
	return nil
}
