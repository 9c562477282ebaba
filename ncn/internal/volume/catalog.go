package volume

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// catalog indexes the PersistentVolumes that may be local to some node, because the API server
// cannot filter them by node.
type catalog struct {
	byHost  map[string][]listedVolume // by the short name that the affinity requires, or by ""
	drivers []string                  // the drivers of all CSI volumes
}

type listedVolume struct {
	persistentVolume
	meta kube.Meta
}

func (q Query) readCatalog(ctx context.Context) (catalog, error) {
	objects, err := q.API.Objects(ctx, kube.ObjectQuery{Version: "v1", Resource: "persistentvolumes"})
	if err != nil {
		return catalog{}, fmt.Errorf("cannot list the node's volumes: %w; check the API server, "+
			"and the RBAC permission to list persistentvolumes", err)
	}

	c := catalog{byHost: map[string][]listedVolume{}}
	for _, o := range objects {
		var pv persistentVolume
		if err := json.Unmarshal(o.JSON, &pv); err != nil {
			return catalog{}, lifecycle.Precondition.Errorf("cannot decode the PersistentVolume %s: %w", o.Name, err)
		}
		spec := pv.Spec
		affinity := pv.Spec.NodeAffinity.Required
		if !slices.Contains(c.drivers, spec.CSI.Driver) {
			c.drivers = append(c.drivers, spec.CSI.Driver)
		}
		if spec.Local.Path != "" || spec.HostPath.Path != "" || len(affinity.NodeSelectorTerms) > 0 {
			host := affinity.requiredHost()
			c.byHost[host] = append(c.byHost[host], listedVolume{pv, o.Meta})
		}
	}
	return c, nil
}

// listCandidates returns a superset of the volumes that may be on the node.
func (c catalog) listCandidates(n node) (volumes []listedVolume) {
	names := map[string]bool{"": true, shortName(n.name): true}
	for _, value := range n.labels {
		names[shortName(value)] = true
	}
	for name := range names {
		volumes = append(volumes, c.byHost[name]...)
	}
	return volumes
}

// requiredHost returns the short name that a matching node has as its name or in a label, or "".
func (s selector) requiredHost() string {
	if len(s.NodeSelectorTerms) != 1 {
		return ""
	}
	all := s.NodeSelectorTerms[0].requirements()
	if len(all) != 1 || all[0].Operator != "In" || len(all[0].Values) != 1 || !all[0].hasNodeKey() {
		return ""
	}
	return shortName(all[0].Values[0])
}

func shortName(name string) string {
	short, _, _ := strings.Cut(name, ".")
	return short
}
