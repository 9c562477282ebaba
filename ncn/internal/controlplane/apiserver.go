package controlplane

import (
	"context"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/files"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// RestartAPIServerIfNeededStep restarts a master's API server unless it can read secrets: the
// server loads the keys only at its start (docs-csm, troubleshooting/kubernetes, "kube-apiserver
// Failing").
func RestartAPIServerIfNeededStep(m machine.Machine) lifecycle.Step {
	return lifecycle.Step{
		ID: "api-server", Effect: lifecycle.Idempotent, Timeout: step.SettleTimeout,
		Summary:      "restart the API server of " + m.Node.Name + " unless it can read secrets",
		Help:         "Compare /" + files.EncryptionKeys + " with that of another master.",
		Done:         func(ctx context.Context) (bool, error) { return m.HasFileOrService(ctx, "secrets") },
		Precondition: m.CheckIdentity,
		Do: func(ctx context.Context) error {
			if err := m.RunScript(ctx, "ncn.api-restart"); err != nil {
				return err
			}
			return m.WaitForFileOrService(ctx, "secrets",
				"its API server cannot read secrets: restore /"+files.EncryptionKeys+
					" (operation restore) or copy it from another master, then run the operation post-rebuild-kube")
		},
	}
}

// ReloadEncryptionKeysStep is RestartAPIServerIfNeededStep for a restore, which leaves a master
// without keys alone.
func ReloadEncryptionKeysStep(m machine.Machine) lifecycle.Step {
	s := RestartAPIServerIfNeededStep(m)
	s.Done = func(ctx context.Context) (bool, error) {
		if has, err := m.HasFileOrService(ctx, "encryption-keys"); !has {
			return err == nil, err
		}
		return m.HasFileOrService(ctx, "secrets")
	}
	return s
}

// AddIstioTokenAudienceStep lets the API server of a rebuilt master accept the tokens of Istio.
// Images of CSM 1.3 and later do so already.
func AddIstioTokenAudienceStep(m machine.Machine) lifecycle.Step {
	return lifecycle.Step{
		ID: "api-audiences", Effect: lifecycle.Idempotent,
		Summary:      "let the API server of " + m.Node.Name + " accept Istio's tokens",
		Help:         "Check the manifest of kube-apiserver on the node, then run the operation post-rebuild-kube.",
		Precondition: step.ChainChecks(step.SkipRestInDryRun, m.CheckIdentity),
		Do:           func(ctx context.Context) error { return m.RunScript(ctx, "ncn.api-audiences") },
	}
}
