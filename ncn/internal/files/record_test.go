package files

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestExtractKeepsTheNetworkSettings(t *testing.T) {
	var r Record
	r.Kube.Annotations = map[string]string{"projectcalico.org/ASNumber": "64513", "example.com/large": "text"}

	require.Equal(t, map[string]string{"projectcalico.org/ASNumber": "64513"}, r.Extract("").Kube.Annotations)
}
