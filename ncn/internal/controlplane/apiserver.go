package controlplane

import (
	"context"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/files"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// APIServerStep restarts a master's API server unless it can read secrets: the server loads the keys
// only at its start (docs-csm, troubleshooting/kubernetes, "kube-apiserver Failing").
func APIServerStep(m machine.Machine) lifecycle.Step {
	return lifecycle.Step{
		ID: "api-server", Effect: lifecycle.Idempotent, Timeout: step.SettleTimeout,
		Summary:      "restart the API server of " + m.Node.Name + " unless it can read secrets",
		Help:         "Compare /" + files.EncryptionKeys + " with that of another master.",
		Done:         func(ctx context.Context) (bool, error) { return m.HasResource(ctx, "secrets") },
		Precondition: m.CheckIdentity,
		Do: func(ctx context.Context) error {
			if err := m.RunScript(ctx, "ncn.api-restart"); err != nil {
				return err
			}
			return m.WaitForResource(ctx, "secrets", "its API server cannot read secrets: restore /"+files.EncryptionKeys+
				" (operation restore) or copy it from another master, then run the operation post-rebuild-kube")
		},
	}
}

// LoadKeysStep is APIServerStep for a restore, which leaves a master without keys alone.
func LoadKeysStep(m machine.Machine) lifecycle.Step {
	s := APIServerStep(m)
	s.Done = func(ctx context.Context) (bool, error) {
		if has, err := m.HasResource(ctx, "encryption-keys"); !has {
			return err == nil, err
		}
		return m.HasResource(ctx, "secrets")
	}
	return s
}

// AudiencesStep lets the API server of a rebuilt master accept the tokens of Istio. Images of CSM 1.3
// and later do so already.
func AudiencesStep(m machine.Machine) lifecycle.Step {
	return lifecycle.Step{
		ID: "api-audiences", Effect: lifecycle.Idempotent,
		Summary:      "let the API server of " + m.Node.Name + " accept Istio's tokens",
		Help:         "Check the manifest of kube-apiserver on the node, then run the operation post-rebuild-kube.",
		Precondition: step.All(step.EndDryRun, m.CheckIdentity),
		Do:           func(ctx context.Context) error { return m.RunScript(ctx, "ncn.api-audiences") },
	}
}
