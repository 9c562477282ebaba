package workload

import (
	"context"
	"errors"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// CheckMayGet returns an error unless the client can read the workloads, as [Check] does when pods
// are missing. It reads one workload of each kind in each namespace.
func CheckMayGet(ctx context.Context, api kube.API, workloads []Workload) error {
	seen := map[string]bool{}
	for _, w := range workloads {
		key := w.Namespace + "/" + w.Kind
		if !w.isBuiltIn() || seen[key] {
			continue
		}
		seen[key] = true
		if err := checkMayRead(ctx, api, w.objectQuery()); err != nil {
			return err
		}
	}
	return nil
}

// CheckMayListDaemonSets returns an error unless the client can list all DaemonSets, which is
// necessary for a node whose [Baseline] is incomplete.
func CheckMayListDaemonSets(ctx context.Context, api kube.API) error {
	return checkMayRead(ctx, api, Workload{Kind: "DaemonSet"}.objectQuery())
}

func checkMayRead(ctx context.Context, api kube.API, q kube.ObjectQuery) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if _, err := api.Objects(ctx, q); err != nil && !errors.Is(err, lifecycle.NotFound) {
		return err
	}
	return nil
}
