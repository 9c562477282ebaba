package lifecycle_test

import (
	"slices"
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

func TestOverlongHostNamesAreRefused(t *testing.T) {
	tests := map[string]string{
		"one name":        strings.Repeat("n", 254),
		"a long prefix":   strings.Repeat("n", 4000) + "[1-99999]",
		"a long number":   "n[" + strings.Repeat("0", 4000) + "1-99999]",
		"the last number": strings.Repeat("n", 252) + "[9-10]",
	}

	for name, list := range tests {
		t.Run(name, func(t *testing.T) {
			_, err := lifecycle.ExpandHosts(list)

			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorContains(t, err, "at most 253 characters")
		})
	}
}

func TestErrorDoesNotRepeatAnOverlongName(t *testing.T) {
	err := lifecycle.CheckName(strings.Repeat("n", 900_000))

	require.ErrorContains(t, err, "at most 253 characters")
	require.Less(t, len(err.Error()), 200)
}
