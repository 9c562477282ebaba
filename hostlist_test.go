package lifecycle_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

func TestExpandHosts(t *testing.T) {
	tests := map[string]string{
		"ncn-w001":                  "ncn-w001",
		"ncn-w[001-003]":            "ncn-w001 ncn-w002 ncn-w003",
		"ncn-w[009-010,7],ncn-m001": "ncn-w009 ncn-w010 ncn-w7 ncn-m001",
		"n[9-11].example.org":       "n9.example.org n10.example.org n11.example.org",
		"x[1-2]c[0-1]":              "x1c0 x1c1 x2c0 x2c1",
		"n[1-2] m[1-2]":             "n1 n2 m1 m2",
		" a,,b\r\n\tc\u00a0":        "a b c",
		"n[1, 3,]":                  "n1 n3",
		"CN1":                       "CN1", // Slurm's names are case-sensitive
		"b,a,b":                     "b a b",
	}

	for list, want := range tests {
		t.Run(list, func(t *testing.T) {
			got, err := lifecycle.ExpandHosts(list)

			require.NoError(t, err)
			require.Equal(t, strings.Fields(want), got)
		})
	}

	malformed := []string{
		"", " ", ",", "n[", "n]", "n[]", "n[1", "n[1]]", "n[[1]]", "n[3-1]", "n[1-]", "n[-1]", "n[+1]",
		"n[a-b]", "n[,]", "n[1 2]",
	}
	tooLarge := []string{"n[0-100000]", "n[0-999][0-999]", "n[1-100000],m"}
	for _, list := range slices.Concat(malformed, tooLarge) {
		t.Run("rejects "+list, func(t *testing.T) {
			_, err := lifecycle.ExpandHosts(list)
			require.ErrorIs(t, err, lifecycle.Invalid)
		})
	}

	t.Run("no lists", func(t *testing.T) {
		none, err := lifecycle.ExpandHosts()

		require.NoError(t, err)
		require.Empty(t, none)
	})
}

// The expected names are those that "scontrol show hostnames" prints in Slurm 22.05.
func TestListWithBlanksOrATrailingComma(t *testing.T) {
	for _, list := range []string{"web1, web2", "web1 web2", "web1,web2,"} {
		t.Run(list, func(t *testing.T) {
			got, err := lifecycle.ExpandHosts(list)

			require.NoError(t, err)
			require.Equal(t, []string{"web1", "web2"}, got)
		})
	}
}

// Expanded names are plain: they expand to themselves.
func FuzzExpandHosts(f *testing.F) {
	f.Add("ncn-w[001-003,7],x[1-2]c[0-1]")
	f.Add("n[1]],[")

	f.Fuzz(func(t *testing.T, list string) {
		hosts, err := lifecycle.ExpandHosts(list)
		if err != nil {
			require.ErrorIs(t, err, lifecycle.Invalid)
			return
		}
		require.NotEmpty(t, hosts)

		again, err := lifecycle.ExpandHosts(hosts...)
		require.NoError(t, err)
		require.Equal(t, hosts, again)
	})
}
