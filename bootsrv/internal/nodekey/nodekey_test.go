package nodekey

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func FuzzNormalMAC(f *testing.F) {
	seeds := []string{
		"52:54:00:12:34:56", "52-54-00-12-34-56", "5254.0012.3456", "525400123456", "ff:ff:ff:ff:ff:ff", "",
	}
	for _, mac := range seeds {
		f.Add(mac)
	}

	f.Fuzz(func(t *testing.T, s string) {
		mac, ok := NormalizeMAC(s)
		if !ok {
			require.Empty(t, mac)
			return
		}

		require.Regexp(t, `^[0-9a-f]{2}(:[0-9a-f]{2}){5}$`, mac)
		again, ok := NormalizeMAC(strings.ToUpper(mac))
		require.True(t, ok)
		require.Equal(t, mac, again)
	})
}
