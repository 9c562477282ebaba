package ncn_test

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

// changeCSM gives a site the cluster's services, as change leaves them.
func changeCSM(w *fakes.Cluster, s *ncn.Site, change func(*csm.Services)) {
	services := w.CSM()
	change(&services)
	csm.Configure(s, services)
}

func useCFS(w *fakes.Cluster, s *ncn.Site, cfs csm.Configuration) {
	changeCSM(w, s, func(c *csm.Services) { c.CFS = cfs })
}

// nexusImages returns the images that Nexus needs.
func nexusImages(t *testing.T, w *fakes.Cluster) []string {
	t.Helper()
	list, err := w.Kube().Objects(t.Context(), kube.ObjectQuery{
		Version: "v1", Resource: "configmaps", Namespace: "nexus", Name: "cray-precache-images",
	})
	require.NoError(t, err)
	var configMap struct{ Data map[string]string }
	require.NoError(t, json.Unmarshal(list[0].JSON, &configMap))
	return strings.Fields(configMap.Data["images_to_cache"])
}
