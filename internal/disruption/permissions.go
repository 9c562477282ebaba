package disruption

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// invalidLabels returns labels that the API server rejects. The server authorizes a request before
// validating the object, so a write with these labels tests an RBAC permission without changing
// anything.
func invalidLabels() map[string]string {
	return map[string]string{"": "lifecycle-checks-its-permissions"}
}

// CheckPermissions returns an error unless the client can read, create and update the lock table.
func CheckPermissions(ctx context.Context, api kube.API) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if _, _, err := read(ctx, api); err != nil {
		return err
	}

	absent := kube.Meta{Labels: invalidLabels()}
	return errors.Join(
		checkAuthorized("create the lock table", write(ctx, api, kube.Object{Meta: absent}, Table{})),
		CheckMayUpdate(ctx, api))
}

// CheckMayUpdate returns an error unless the client can update the lock table.
func CheckMayUpdate(ctx context.Context, api kube.API) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	stale := kube.Meta{Labels: invalidLabels(), UID: "none", Version: "1"}
	response := write(ctx, api, kube.Object{Meta: stale}, Table{})
	return checkAuthorized("update the lock table", response, lifecycle.NotFound)
}

// CheckMayCreateNodes returns an error unless the client can create Node objects, which a rebuild
// requires.
func CheckMayCreateNodes(ctx context.Context, api kube.API) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	probe := kube.Node{Meta: kube.Meta{Name: "lifecycle-probe", Labels: invalidLabels()}}
	return checkAuthorized("create Nodes", api.CreateNode(ctx, probe))
}

// checkAuthorized returns nil if response is a rejection that happens only after authorization has
// succeeded.
func checkAuthorized(action string, response error, alsoAccepted ...lifecycle.Kind) error {
	switch kind := lifecycle.KindOf(response); {
	case response == nil:
		return lifecycle.Internal.Errorf("the API accepted an invalid request to %s", action)
	case kind == lifecycle.Invalid, kind == lifecycle.Conflict, slices.Contains(alsoAccepted, kind):
		return nil
	case kind == lifecycle.Unknown: // an invalid write cannot have had an effect
		return lifecycle.Unavailable.Errorf("cannot %s: %s", action, response.Error())
	}
	return fmt.Errorf("cannot %s: %w", action, response)
}
