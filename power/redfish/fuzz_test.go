package redfish_test

import (
	"net/url"
	"path"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/redfish"
)

// Decoding any document ends, and returns only values from the document.
func FuzzDecode(f *testing.F) {
	f.Add([]byte(systemDoc))
	f.Add([]byte(`{"PowerState":"On","Boot":{"BootSourceOverrideTarget":"Pxe",` +
		`"BootSourceOverrideEnabled":"Once","BootSourceOverrideMode":"UEFI"}}`))
	f.Add([]byte(`{"PowerState":"On","PowerState":"Off"}`))
	f.Add([]byte(`{"Boot":null,"error":{"@Message.ExtendedInfo":[{"Message":"no\n"}]}}`))
	f.Add([]byte(strings.Repeat(`{"a":[`, 40)))

	f.Fuzz(func(t *testing.T, body []byte) {
		b, state, ok := redfish.DecodeSystem(body)
		if state != "" {
			require.Contains(t, string(body), "PowerState")
		}
		if !ok {
			require.Zero(t, b.EFI)
		}
		if b.Device != "" && b.Device != power.DeviceNone {
			require.LessOrEqual(t, len(b.Device), 700)
			require.NotContains(t, string(b.Device), "\n")
		}

		words := redfish.RedactedErrorText(body)
		require.LessOrEqual(t, len(words), 320, "text from a BMC is cut at about 300 bytes")
		require.NotContains(t, words, "\n")
		require.True(t, utf8.ValidString(words))
	})
}

// Accepted links stay within the BMC's Redfish service.
func FuzzLink(f *testing.F) {
	seeds := []string{
		"/redfish/v1/Systems/1", "https://10.0.0.1/redfish/v1/", "//evil/redfish/v1/", "/redfish/v1/../x",
		"/redfish/v1/%2e%2e/x", "https://10.0.0.1:443/redfish/v1/a%2fb",
	}
	for _, link := range seeds {
		f.Add(link)
	}

	f.Fuzz(func(t *testing.T, link string) {
		p, err := redfish.ResolveLocalLink(link, "10.0.0.1:443")
		if err != nil {
			require.Empty(t, p)
			return
		}

		u, err := url.Parse("https://10.0.0.1:443" + p)
		require.NoError(t, err, "%q", p)
		require.Equal(t, "10.0.0.1:443", u.Host)
		require.True(t, strings.HasPrefix(path.Clean(u.Path)+"/", "/redfish/v1/"), "%q", u.Path)
		require.Empty(t, u.RawQuery)
	})
}
