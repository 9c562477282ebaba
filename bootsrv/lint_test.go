package bootsrv_test

import (
	"context"
	"fmt"
	"net/netip"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
)

func TestLintZTP(t *testing.T) {
	const mark = "# CUMULUS-AUTOPROVISIONING\n"
	tests := map[string]struct {
		script string
		want   []string
	}{
		"valid": {script: "#!/bin/bash\n" + mark + "exit 0\n"},
		"comment after exit": {
			script: "#!/bin/bash\n" + mark + "reload\nexit 0 # done\n",
			want: []string{
				"warning: f: does not end with exit 0: its last command decides whether a switch runs it again",
			},
		},
		"trailing comment lines": {script: "#!/bin/sh\n" + mark + "exit 0;\n# end\n\n"},
		"exit 1": {
			script: "#!/usr/bin/env bash\n" + mark + "exit 1\n",
			want:   []string{"error: f: ends with exit 1: only exit 0 tells a switch that it is done"},
		},
		"Python needs no exit": {script: "#!/usr/bin/python3\n" + mark + "print(1)\n"},
		"no shebang": {
			script: mark + "exit 0\n",
			want: []string{
				"error: f: does not start with #!: a switch that executes the file, such as Cumulus Linux, " +
					"does not run it",
			},
		},
		"empty": {script: "", want: []string{"error: f: is empty"}},
		"no Cumulus marker": {
			script: "#!/usr/bin/perl\n",
			want: []string{
				"warning: f: is missing the word CUMULUS-AUTOPROVISIONING: Cumulus Linux does not run it",
			},
		},
		"DOS line endings": {
			script: "#!/bin/sh\r\n# CUMULUS-AUTOPROVISIONING\r\nexit 0\r\n",
			want:   []string{"error: f: has DOS line endings: convert them"},
		},
		"byte order mark": {
			script: "\xef\xbb\xbf#!/usr/bin/perl\n" + mark,
			want: []string{
				"error: f: does not start with #!: a switch that executes the file, such as Cumulus Linux, " +
					"does not run it", "error: f: starts with a byte order mark: remove it",
			},
		},
		"NUL byte": {
			script: "#!/usr/bin/perl\n" + mark + "\x00\n",
			want:   []string{"error: f: has a NUL byte, so it is not a script"},
		},
		"no final newline": {
			script: "#!/bin/sh\n" + mark + "exit 0",
			want:   []string{"warning: f: does not end with a line break: the file may be truncated"},
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			var got []string
			for _, f := range bootsrv.LintZTP("f", []byte(tt.script)) {
				got = append(got, f.String())
			}

			require.Empty(t, cmp.Diff(tt.want, got), "%q", tt.script)
		})
	}
}

// Cisco IOS XE runs Python without "#!". Other systems take JSON (SONiC) or a plain configuration.
func TestZTPScriptInPython(t *testing.T) {
	scripts := []string{
		"import cli\ncli.configure(['hostname leaf'])\n", "import cli\r\n", `{"ztp": {}}`, "ip ssh\nexit all\n",
	}
	for _, script := range scripts {
		t.Run(fmt.Sprintf("%.60q", script), func(t *testing.T) {
			for _, f := range bootsrv.LintZTP("leaf.py", []byte(script)) {
				require.False(t, f.Severe, f.Text)
			}
		})
	}
}

func FuzzLintZTP(f *testing.F) {
	f.Add([]byte("#!/bin/sh\nexit "))
	f.Add([]byte("#!sh\n;\n"))
	f.Fuzz(func(_ *testing.T, script []byte) { bootsrv.LintZTP("f", script) })
}

func newLintNodes(t *testing.T) *bootsrv.Index {
	t.Helper()
	addr := func(i int) []netip.Addr { return []netip.Addr{netip.AddrFrom4([4]byte{10, 0, 0, byte(i)})} }
	list := []bootsrv.Node{
		{
			Name: "good", UID: "u1", Addrs: addr(1),
			Attributes: map[string]string{"_ignition": "node.ign", "_boot_config": "ztp:good.sh", "x": "1"},
		},
		{Name: "no-uid", Addrs: addr(2), Arch: "aarch64", Attributes: map[string]string{"_ignition": "plain.ign"}},
		{Name: "no-addr", UID: "u3", Attributes: map[string]string{"_boot_config": "ztp:good.sh"}},
		{Name: "no-script", UID: "u4", Addrs: addr(4), Attributes: map[string]string{"_boot_config": "ztp:none.sh"}},
		{Name: "empty-script", UID: "u5", Addrs: addr(5), Attributes: map[string]string{"_boot_config": "ztp:"}},
		{Name: "bad-script", UID: "u6", Addrs: addr(6), Attributes: map[string]string{"_boot_config": "ztp:bad.sh"}},
		{
			Name: "bad-script-too", UID: "u7", Addrs: addr(7),
			Attributes: map[string]string{"_boot_config": "ztp:bad.sh"},
		},
		{Name: "bad-config", UID: "u8", Addrs: addr(8), Attributes: map[string]string{"_ignition": "bad.ign"}},
		{
			Name: "remote", UID: "u9", Addrs: addr(9),
			Attributes: map[string]string{"_ignition": "https://user:hunter2@host/a?token=hunter2"},
		},
		{Name: "other", Attributes: map[string]string{"_boot_config": "DeployBoot"}},
	}
	for i := range 12 {
		list = append(list, bootsrv.Node{
			Name: fmt.Sprintf("unset-%02d", i), UID: fmt.Sprint("s", i), Addrs: addr(100 + i),
			Attributes: map[string]string{"_ignition": "node.ign"},
		})
	}

	index, err := bootsrv.NewIndex(list)
	require.NoError(t, err)
	return index
}

func newLintContent(t *testing.T) bootsrv.Content {
	return bootsrv.NewDir(writeContentTree(t, map[string]string{
		"kickstarts/node.ign.tmpl": `{"x":{{json .attr.x}}}`,
		"kickstarts/plain.ign":     "{}",
		"kickstarts/bad.ign":       "bad",
		"kickstarts/good.sh":       "#!/bin/sh\n# CUMULUS-AUTOPROVISIONING\nexit 0\n",
		"kickstarts/bad.sh":        "exit 0\n",
		"kickstarts/two.ks":        "text\n",
		"kickstarts/two.ks.tmpl":   "text\n",
		"kickstarts/broken.tmpl":   "{{",
		"kickstarts/dos.ks":        "a\r\n",
		"install/repo.json":        `{"password":"hunter2","url":"https://u:hunter2@h/"}`,
		"ignition/x86_64/ignition": "ELF",
	}))
}

// warningCompiler reports a warning for every valid config.
type warningCompiler struct{ jsonCompiler }

func (warningCompiler) Warnings(name string, _ []byte) ([]string, error) {
	return []string{name + " is odd"}, nil
}

func TestLint(t *testing.T) {
	found, err := bootsrv.Lint(t.Context(), bootsrv.Config{
		Content: newLintContent(t), Nodes: newLintNodes(t), Ignition: warningCompiler{},
	})

	require.NoError(t, err)
	var got []string
	for _, f := range found {
		got = append(got, f.String())
	}
	wantFindings := []string{
		"error: has an Ignition config but no UID to request it with: set a UID (no-uid)",
		"error: boots by ZTP but has no address that identifies it: set an address (no-addr)",
		"error: names no ZTP script: set its attribute _boot_config to ztp:<script> (empty-script)",
		"error: kickstarts/none.sh: there is no file kickstarts/none.sh (no-script)",
		"warning: kickstarts/bad.sh: does not start with #!: a switch that executes the file, such as Cumulus Linux, " +
			"does not run it",
		"warning: kickstarts/bad.sh: is missing the word CUMULUS-AUTOPROVISIONING: Cumulus Linux does not run it",
		"warning: kickstarts/plain.ign: kickstarts/plain.ign is odd",
		"warning: kickstarts/node.ign: kickstarts/node.ign is odd",
		"warning: kickstarts/two.ks.tmpl: is never used, because two.ks exists too: remove one of them",
		"warning: kickstarts/dos.ks: has DOS line endings: convert them",
		"warning: install/repo.json: has credentials, which are not served: remove password, url",
		"warning: ignition/aarch64/ignition: nodes without their own Ignition binary cannot download one: there is " +
			"no file ignition/aarch64/ignition",
	}
	require.Subset(t, got, wantFindings)

	all := fmt.Sprintf("%q", got)
	require.Contains(t, all, `kickstarts/bad.ign is not JSON (bad-config)`)
	require.Contains(t, all, `.attr.x is not set: set it for the node or one of its groups (unset-00, unset-01`)
	require.Contains(t, all, `unset-09 and 2 more)`)
	require.Contains(t, all, `error: kickstarts/broken.tmpl: invalid template`)
	require.Contains(t, all, `error: https://host/a: `)
	require.NotContains(t, all, "hunter2")
	require.NotContains(t, all, "good")

	for i := 1; i < len(found); i++ {
		if found[i].Severe {
			require.True(t, found[i-1].Severe, "an error follows a warning: %s", found[i])
		}
	}
}

func TestLintClean(t *testing.T) {
	dir := bootsrv.NewDir(writeContentTree(t, map[string]string{"kickstarts/a.ks": "text\n"}))

	found, err := bootsrv.Lint(t.Context(), bootsrv.Config{Content: dir})

	require.NoError(t, err)
	require.Empty(t, found)
}

func TestLintErrors(t *testing.T) {
	tests := map[string]struct {
		cfg  bootsrv.Config
		want lifecycle.Kind
	}{
		"no content":   {bootsrv.Config{}, lifecycle.Invalid},
		"bad base URL": {bootsrv.Config{Content: newLintContent(t), BaseURL: "ftp://x"}, lifecycle.Invalid},
		"disk error": {
			bootsrv.Config{Content: errContent{lifecycle.Unavailable.Errorf("disk")}},
			lifecycle.Unavailable,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			_, err := bootsrv.Lint(t.Context(), tt.cfg)
			require.Equal(t, tt.want, lifecycle.KindOf(err), "%v", err)
		})
	}

	t.Run("canceled context", func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		cancel()

		_, err := bootsrv.Lint(ctx, bootsrv.Config{Content: newLintContent(t)})

		require.Equal(t, lifecycle.Canceled, lifecycle.KindOf(err), "%v", err)
	})
}

// Converting the line endings of a binary file would destroy it.
func TestLintDoesNotAskToConvertAKernel(t *testing.T) {
	findings, err := bootsrv.Lint(t.Context(), bootsrv.Config{Content: newMemFiles(map[string]string{
		"kickstarts/debian-12.linux":  "MZ\x00\x00Use a boot loader.\r\n\x00",
		"kickstarts/debian-12.initrd": "\x1f\x8b\x08\r\n",
		"install/logo.png":            "\x89PNG\r\n\x1a\n\x00",
		"kickstarts/latin1.ks":        "# \x1b[1mcaf\xe9\r\n",
	})})

	require.NoError(t, err)
	require.Len(t, findings, 1)
	require.Equal(t, "kickstarts/latin1.ks", findings[0].File)
}
