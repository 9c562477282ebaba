package lab_test

import (
	"cmp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/lab"
)

func TestLabReportsTheKubernetesOfItsRelease(t *testing.T) {
	tests := map[fakes.Release]string{
		"": "v1.24.17", fakes.CSM12: "v1.20.13", fakes.CSM14: "v1.21.12", fakes.CSM17: "v1.32.5",
	}
	for release, want := range tests {
		t.Run(cmp.Or(string(release), "default"), func(t *testing.T) {
			_, s := startLab(t, lab.Config{Release: release, Masters: 1})

			node, err := s.NCN.Kube.Node(t.Context(), "ncn-m001")

			require.NoError(t, err)
			require.Equal(t, want, node.KubeletVersion)
		})
	}
}
