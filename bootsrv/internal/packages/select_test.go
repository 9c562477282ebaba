package packages

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSelect(t *testing.T) {
	rpms := []string{
		"foo-1.9-1.x86_64.rpm", "foo-1.10-1.x86_64.rpm", "foo-1.10-1.aarch64.rpm", "foo-1.11~rc1-1.x86_64.rpm",
		"foo-devel-9-1.x86_64.rpm", "own-1-1.noarch.rpm", "own-1-1.aarch64.rpm", "foo-2.0-1.src.rpm",
		"foo-2.0-1.i686.rpm", "doc-1-1.noarch.rpm", "doc-1-1.x86_64.rpm", "bare.rpm", "bare-3-1.x86_64.rpm",
		"any-2-1.noarch.rpm", "any-1-1.x86_64.rpm", "odd", ".rpm", "-.rpm", "--.x86_64.rpm",
		"foo-2-utils-9-1.x86_64.rpm", "foo-1.10-2.x86_64.rpm.sig",
	}
	debs := []string{
		"foo_1.9_amd64.deb", "foo_1.10_amd64.deb", "foo_1.10_arm64.deb", "foo_1%3a0.1_amd64.deb",
		"foo-devel_3_amd64.deb", "doc_1_all.deb", "odd.deb", "x_2.0~rc1_amd64.deb", "x_2.0-1_amd64.deb",
	}
	tars := []string{
		"foo-1.9.tar.gz", "foo-1.10-1.x86_64.tar.gz", "foo-1.10-1.aarch64.tar.gz", "foo-devel-2.tgz",
		"foo-2-utils-9.0.tar", "bar-x86_64.tar", "bar-arm64.tar", "baz_1.0_amd64.tgz", "baz_1.0_amd64.tar.gz",
		"plain.tgz", "vee-v2.tar", "vee-v10.tar", "foo-.tar", "foo.tar.xz",
	}

	tests := []struct {
		names     []string
		typ, arch string
		name      string
		want      string
	}{
		{rpms, "rpm", "x86_64", "foo", "foo-1.11~rc1-1.x86_64.rpm"},
		{rpms, "rpm", "aarch64", "foo", "foo-1.10-1.aarch64.rpm"},
		{rpms, "rpm", "x86_64", "foo-1.10", "foo-1.10-1.x86_64.rpm"},
		{rpms, "rpm", "x86_64", "foo-1.9-1", "foo-1.9-1.x86_64.rpm"},
		{rpms, "rpm", "aarch64", "foo-1.9-1", ""},
		{rpms, "rpm", "aarch64", "foo-1.9-1.x86_64", "foo-1.9-1.x86_64.rpm"}, // an architecture in the name wins
		{rpms, "rpm", "x86_64", "foo-devel", "foo-devel-9-1.x86_64.rpm"},
		{rpms, "rpm", "x86_64", "fo", ""},
		{rpms, "rpm", "x86_64", "", ""},
		{rpms, "rpm", "x86_64", "-", "-.rpm"},
		{rpms, "rpm", "x86_64", "foo-", ""},
		{rpms, "rpm", "x86_64", "doc", "doc-1-1.x86_64.rpm"},
		{rpms, "rpm", "aarch64", "doc", "doc-1-1.noarch.rpm"},
		{rpms, "rpm", "aarch64", "own", "own-1-1.aarch64.rpm"},
		{rpms, "rpm", "x86_64", "bare", "bare.rpm"},
		{rpms, "rpm", "x86_64", "any", "any-2-1.noarch.rpm"},
		{rpms, "rpm", "x86_64", "foo-2-utils", "foo-2-utils-9-1.x86_64.rpm"},
		{rpms, "rpm", "x86_64", "odd", ""},
		{debs, "deb", "x86_64", "foo", "foo_1%3a0.1_amd64.deb"},
		{debs, "deb", "aarch64", "foo", "foo_1.10_arm64.deb"},
		{debs, "deb", "aarch64", "doc", "doc_1_all.deb"},
		{debs, "deb", "x86_64", "x", "x_2.0-1_amd64.deb"},
		{debs, "deb", "x86_64", "foo_1.9", "foo_1.9_amd64.deb"},
		{debs, "deb", "x86_64", "odd", "odd.deb"},
		{tars, "tar", "x86_64", "foo", "foo-1.10-1.x86_64.tar.gz"},
		{tars, "tar", "aarch64", "foo", "foo-1.10-1.aarch64.tar.gz"},
		{tars, "tar", "x86_64", "foo-1.9", "foo-1.9.tar.gz"},
		{tars, "tar", "x86_64", "bar", "bar-x86_64.tar"},
		{tars, "tar", "aarch64", "bar", "bar-arm64.tar"},
		{tars, "tar", "x86_64", "baz", "baz_1.0_amd64.tar.gz"},
		{tars, "tar", "aarch64", "baz", ""},
		{tars, "tar", "x86_64", "plain", "plain.tgz"},
		{tars, "tar", "x86_64", "vee", "vee-v10.tar"},
		{tars, "tar", "x86_64", "foo-2-utils", "foo-2-utils-9.0.tar"},
		{nil, "rpm", "x86_64", "foo", ""},
	}
	for _, tt := range tests {
		t.Run(tt.typ+" "+tt.arch+" "+tt.name, func(t *testing.T) {
			backwards := slices.Clone(tt.names)
			slices.Reverse(backwards)

			require.Equal(t, tt.want, SelectBestFile(tt.names, tt.typ, tt.arch, tt.name))
			require.Equal(t, tt.want, SelectBestFile(backwards, tt.typ, tt.arch, tt.name), "in reverse order")
		})
	}
}

func FuzzPick(f *testing.F) {
	f.Add("foo-1.9-1.x86_64.rpm foo_1_amd64.deb foo.tar.gz", "foo")
	f.Add("-_. ..rpm _v.tar -v.tar v-v.tar", "v")

	f.Fuzz(func(t *testing.T, files, name string) {
		names := strings.Split(files, " ")
		for _, typ := range []string{"rpm", "deb", "tar"} {
			if got := SelectBestFile(names, typ, "x86_64", name); got != "" && !slices.Contains(names, got) {
				t.Errorf("%q is not there", got)
			}
		}

		for _, a := range names {
			if c := compareVersions(a, name); signOf(c) != -signOf(compareVersions(name, a)) {
				t.Errorf("the comparison of %q and %q is not antisymmetric", a, name)
			}
		}
	})
}
