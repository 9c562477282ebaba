package rpmtar_test

import (
	"fmt"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/bootsrv/rpmtar"
)

// The expected values are the extended attribute security.capability, in hexadecimal.
func TestCapabilities(t *testing.T) {
	tests := map[string]string{
		"":                                  "",
		"=":                                 "",
		"cap_net_raw=":                      "",
		"cap_net_raw=ep":                    "0100000200200000000000000000000000000000",
		"= cap_net_raw+ep":                  "0100000200200000000000000000000000000000",
		"CAP_NET_RAW,cap_net_admin=p":       "0000000200300000000000000000000000000000",
		"cap_net_raw=ep cap_net_raw-e":      "0000000200200000000000000000000000000000",
		"cap_bpf=ei":                        "0100000200000000000000000000000080000000",
		"cap_chown=p cap_fowner+i-i":        "0000000201000000000000000000000000000000",
		"=ep cap_checkpoint_restore-ep":     "01000002ffffffff00000000ff00000000000000",
		"all=p":                             "00000002ffffffff00000000ff01000000000000",
		"cap_checkpoint_restore,cap_kill=p": "0000000220000000000000000001000000000000",
	}
	for text, want := range tests {
		t.Run("encodes "+text, func(t *testing.T) {
			got, err := rpmtar.Capabilities(text)

			require.NoError(t, err)
			require.Empty(t, cmp.Diff(want, fmt.Sprintf("%x", got)), text)
		})
	}

	invalid := map[string]string{
		"cap_net_raw":                  "have no operator",
		"cap_fly=p":                    "not known",
		",=p":                          "not known",
		"cap_net_raw=x":                "other than e, i or p",
		"+p":                           "have no name",
		"cap_kill=p cap_net_raw=ep":    "only some",
		"cap_kill=e":                   "only some",
		"cap_net_raw=ep\x00cap_kill=p": "other than e, i or p",
	}
	for text, want := range invalid {
		t.Run("rejects "+text, func(t *testing.T) {
			_, err := rpmtar.Capabilities(text)
			require.ErrorContains(t, err, want)
		})
	}
}
