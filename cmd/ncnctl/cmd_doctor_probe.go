package main

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strconv"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// deniedUser finds the user in an RBAC denial, which is the only place where every Kubernetes
// version names it. The name is quoted as in Go.
var deniedUser = regexp.MustCompile(`User (".+?") cannot create`)

// checkProbePod returns a warning with the commands that enable the check new-pods, if the cluster
// refuses its pod.
func checkProbePod(ctx context.Context, s *ncn.Site, nodes []lifecycle.Node) error {
	registered, err := s.Kube.Nodes(ctx)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(nodes, func(n lifecycle.Node) bool {
		return slices.ContainsFunc(registered, func(known kube.Node) bool { return known.Name == n.Name })
	})
	if i < 0 {
		return errAbsent
	}

	err = ncn.CheckProbePermissions(ctx, s.Host(nodes[i].Name))
	refusals := []lifecycle.Kind{lifecycle.Denied, lifecycle.Invalid, lifecycle.NotFound}
	if !slices.Contains(refusals, lifecycle.KindOf(err)) {
		return err
	}
	if errors.Is(err, lifecycle.NotFound) { // RBAC is checked first, so no binding is missing
		return doctorWarning("Reboots do not need the probe pod, but maintain is refused without it. " +
			"Create its namespace with `kubectl apply -f deploy/clusterrole.yaml`")
	}

	problem := "maintain is refused, because it cannot check that a node can start pods: " +
		formatCause(err, nodes[i].Name)
	match := deniedUser.FindStringSubmatch(err.Error())
	if match == nil { // admission control, which runs only after RBAC has allowed the pod
		return doctorWarning(problem + ". To enable the check, exempt the namespace lifecycle-probe from that rule.")
	}

	user, _ := strconv.Unquote(match[1])
	return doctorWarning(problem + ". To enable the check, run `kubectl apply -f deploy/clusterrole.yaml` and " +
		"`kubectl -n lifecycle-probe create rolebinding lifecycle-probe --role lifecycle-probe --user " +
		shellJoin([]string{user}) + "` as an administrator.")
}
