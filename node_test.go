package lifecycle_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

func TestCheckName(t *testing.T) {
	valid := []string{"ncn-w001", "a", "0", "nid001", "ip-10-0-0-1.ec2.internal"}
	invalid := []string{
		"", "-a", "a-", "A", ".", "..", "a..b", ".a", "a.", "a.-b", "a b", "ncn-w001; rm -rf /", "$(x)",
		"-oProxyCommand=x", "a\n", "é", strings.Repeat("a", 64),
	}

	for _, name := range valid {
		t.Run("accepts "+name, func(t *testing.T) { require.NoError(t, lifecycle.CheckName(name)) })
	}
	for _, name := range invalid {
		t.Run("rejects "+name, func(t *testing.T) { require.ErrorIs(t, lifecycle.CheckName(name), lifecycle.Invalid) })
	}
}

func FuzzCheckName(f *testing.F) {
	f.Add("ncn-w001")
	f.Add("a\n")

	f.Fuzz(func(t *testing.T, name string) {
		if lifecycle.CheckName(name) != nil {
			return
		}
		for _, r := range name {
			if !strings.ContainsRune("abcdefghijklmnopqrstuvwxyz0123456789-.", r) {
				t.Fatalf("%q was accepted", name)
			}
		}
	})
}
