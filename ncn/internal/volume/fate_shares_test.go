package volume

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/ncn/internal/disk"
)

func TestOnlyAShareKeepsAVolumeIfAllDisksAreErased(t *testing.T) {
	tests := map[string]struct {
		mount  disk.Mount
		isLost bool
	}{
		"share": {disk.Mount{Target: "/data", Source: "filer:/export"}, false},
		"disk":  {disk.Mount{Target: "/data", UUID: "u"}, true},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			v := Volume{location: location{path: "/data/db", mounts: []string{"/data"}}}
			isSaved := func(string) bool { return false }
			fate := Fate{ErasesAll: true, Returning: []disk.Mount{tt.mount}, IsSaved: isSaved}

			loss, _ := v.DescribeLoss(fate)

			require.Equal(t, tt.isLost, loss != "", loss)
		})
	}
}
