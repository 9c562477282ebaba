package ncn

import (
	"context"
	"time"

	"github.com/ncnkit/lifecycle"
)

// encryptionKeys is the directory with the keys of Kubernetes secrets, from CSM 1.3 on. Its
// current.yaml is a relative link while encryption is on, and otherwise an absolute one.
const encryptionKeys = "etc/cray/kubernetes/encryption"

// apiServerStep restarts a master's API server unless it can read secrets: the server loads the keys
// only at its start (docs-csm, troubleshooting/kubernetes, "kube-apiserver Failing").
func apiServerStep(w *work) lifecycle.Step {
	node := w.facts.Node
	return lifecycle.Step{
		ID: "api-server", Effect: lifecycle.Idempotent, Timeout: settleTimeout,
		Summary: "restart the API server of " + node.Name + " unless it can read secrets",
		Done:    func(ctx context.Context) (bool, error) { return w.site.offers(ctx, node, "secrets") },
		Before:  w.identify,
		Do: func(ctx context.Context) error {
			if err := w.changeNode(ctx, "ncn.api-restart"); err != nil {
				return err
			}
			return w.site.waitOffer(ctx, node, "secrets", "its API server cannot read secrets: restore /"+encryptionKeys+
				" (operation restore) or copy it from another master, then run the operation post-rebuild-kube")
		},
	}
}

// loadKeysStep is apiServerStep for a restore, which leaves a master without keys alone.
func loadKeysStep(w *work) lifecycle.Step {
	s := apiServerStep(w)
	readsSecrets := s.Done
	s.Done = func(ctx context.Context) (bool, error) {
		if has, err := w.site.offers(ctx, w.facts.Node, "encryption-keys"); !has {
			return err == nil, err
		}
		return readsSecrets(ctx)
	}
	return s
}

// waitOffer waits until a service that was just started works. A kubelet needs up to 5 minutes to
// start a container that has crashed.
func (s *Site) waitOffer(ctx context.Context, node lifecycle.Node, what, advice string) error {
	return lifecycle.Wait(ctx, what+" on "+node.Name, s.pollInterval(), 10*time.Minute,
		func(ctx context.Context) (bool, string, error) {
			ok, err := s.offers(ctx, node, what)
			return ok, advice, err
		})
}
