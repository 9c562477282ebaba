package ignconf_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	ignition "github.com/coreos/ignition/v2/config/v3_6"
	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv/ignconf"
)

// Ignition accepts the translation of each Butane file without a warning.
func TestButane(t *testing.T) {
	has := map[string]string{ // and it is more than a frame
		"compute.butane": `"path":"/etc/hostname"`, "partitions.butane": `"label":"root"`,
		"raid.butane": `"level":"raid0"`,
		"luks.butane": `"tpm2":true`, "units.bu": `"name":"slurmd.service"`, "merge.bu": `"httpTotal":300`,
		"flatcar.butane": `"mitigations=auto"`, "openshift.bu": `"path":"/etc/chrony.conf"`, "edge.bu": `"name":"bob"`,
		"iot.bu": `"serial-getty@ttyS0.service"`,
	}
	paths, err := filepath.Glob("testdata/*.bu*")
	require.NoError(t, err)
	require.Len(t, paths, len(has))
	c := ignconf.New(ignconf.Config{})
	for _, path := range paths {
		t.Run(filepath.Base(path), func(t *testing.T) {
			data, err := os.ReadFile(path)
			require.NoError(t, err)
			compiled, err := c.Compile(path, data)
			require.NoError(t, err)
			cfg, report, err := ignition.ParseCompatibleVersion(compiled)
			require.NoError(t, err)
			require.Empty(t, report.Entries)
			require.NotEmpty(t, cfg.Ignition.Version)
			require.Contains(t, string(compiled), has[filepath.Base(path)])

			var compact bytes.Buffer
			require.NoError(t, json.Compact(&compact, compiled))
			require.Equal(t, compact.String(), string(compiled), "no blanks")
			again, err := c.Compile(path, data)
			require.NoError(t, err)
			require.Equal(t, string(compiled), string(again))

			served, err := c.Compile("x.ign", compiled)
			require.NoError(t, err)
			require.Equal(t, string(compiled), string(served))
		})
	}
}

const files = `{"ignition":{"version":"%s"},"storage":{"files":[{"path":"/etc/a","mode":420,"contents":{"source":"data:,a"}}]}}`

// Every 3.x version is accepted, and served unchanged.
func TestIgnition(t *testing.T) {
	c := ignconf.New(ignconf.Config{})
	for _, version := range []string{
		"3.0.0", "3.1.0", "3.2.0", "3.3.0", "3.4.0", "3.5.0", "3.6.0", "3.7.0-experimental",
	} {
		for _, name := range []string{"a.ign", "a.json", "a", "https://example.com/a?b=c.d"} {
			written := "\n\t " + fmt.Sprintf(files, version) + "\n"
			compiled, err := c.Compile(name, []byte(written))
			require.NoError(t, err, version)
			require.Equal(t, written, string(compiled))
		}
	}
}

// A node's Ignition may be newer than the server's.
func TestIgnitionOfTheLatestStableVersion(t *testing.T) {
	c := ignconf.New(ignconf.Config{})
	for config, warnings := range map[string]int{
		`{"ignition":{"version":"3.6.0"}}`:                                      0,
		`{"ignition":{"version":"3.7.0"}}`:                                      1,
		`{"ignition":{"version":"3.10.0"},"future":1}`:                          2,
		fmt.Sprintf(files, "3.8.0-experimental"):                                2,
		strings.ReplaceAll(fmt.Sprintf(files, "3.7.0"), "data:,a", "oci://a/b"): 2,
	} {
		compiled, err := c.Compile("node.ign", []byte(config))
		require.NoError(t, err, config)
		require.Equal(t, config, string(compiled))
		found, err := c.Warnings("node.ign", []byte(config))
		require.NoError(t, err)
		require.Len(t, found, warnings, config)
	}
}

// The documents of Fedora CoreOS use this version.
func TestCurrentButaneIsTranslated(t *testing.T) {
	compiled, err := ignconf.New(ignconf.Config{}).Compile("node.bu", []byte("variant: fcos\nversion: 1.7.0\n"))
	require.NoError(t, err)
	require.JSONEq(t, `{"ignition":{"version":"3.6.0"}}`, string(compiled))
}

func TestButaneIsDetectedByContent(t *testing.T) {
	for _, name := range []string{"node.yaml", "node.yml", "node.fcc", "node"} {
		compiled, err := ignconf.New(ignconf.Config{}).Compile(name,
			[]byte("# a node\nversion: 1.5.0\nvariant: fcos\n"))
		require.NoError(t, err, name)
		require.JSONEq(t, `{"ignition":{"version":"3.4.0"}}`, string(compiled))
	}
}

func TestCompileRefusesInvalidConfigs(t *testing.T) {
	for name, test := range map[string]struct{ file, data, want string }{
		"nothing": {"a.ign", "", "a.ign is refused: it is empty"},
		"no JSON": {"a.ign", "{\n  \"ignition\": {,\n}", "line 2, column 17: invalid character ','"},
		"a wrong type": {
			"a.ign", `{"ignition":{"version":7}}`, "line 1, column 25: json: cannot unmarshal number",
		},
		"no version": {"a.ign", "{}", "ignition.version: unknown version: write 3.0.0"},
		"version 2":  {"a.ign", `{"ignition":{"version":"2.3.0"}}`, "ignition.version"},
		"version 4":  {"a.ign", `{"ignition":{"version":"4.0.0"}}`, "ignition.version"},
		"newer, and wrong": {
			"a.ign", strings.ReplaceAll(fmt.Sprintf(files, "3.9.0"), "/etc/a", "etc/a"),
			"line 1, column 61, storage.files.0.path",
		},
		"an unknown scheme": {
			"a.ign", strings.ReplaceAll(fmt.Sprintf(files, "3.5.0"), "data:,a", "oci://a/b"), "contents.source",
		},
		"newer Butane": {"a.bu", "variant: fcos\nversion: 1.8.0\n", "translate it first"},
		"a relative path": {
			"dir/a.ign", strings.ReplaceAll(fmt.Sprintf(files, "3.4.0"), "/etc/a", "etc/a"),
			"a.ign is refused: line 1, column 61, storage.files.0.path: path not absolute",
		},
		"two of a kind": {
			"a.ign", `{"ignition":{"version":"3.0.0"},"systemd":{"units":[{"name":"a.service"},{"name":"a.service"}]}}`,
			"systemd.units.1: duplicate entry",
		},
		"something behind": {"a.ign", fmt.Sprintf(files, "3.4.0") + "x", "invalid character 'x'"},
		"Butane":           {"a.ign", "variant: fcos\n", "invalid character 'v'"},
		"many parts": {
			"a.ign", `{"ignition":{"version":"3.0.0"},"storage":{"files":[` + strings.Repeat("{},", 50000) + "{}]}}",
			"Config.MaxNodes",
		},
		"deep JSON": {"a.ign", strings.Repeat("[", 1<<20), "deeper than 64 levels"},
		"large":     {"a.ign", strings.Repeat(" ", 4<<20+1), "more than the 4194304 of Config.MaxBytes"},
		"many errors": {
			"a.ign",
			`{"ignition":{"version":"3.0.0"},"storage":{"files":[{"path":"a"},{"path":"b"},{"path":"c"},{"path":"d"},{"path":"e"}]}}`, "; and 2 more",
		},
		"no Butane":          {"a.bu", "", "a.bu is refused: it is empty"},
		"no variant":         {"a.bu", "version: 1.0.0\n", "variant"},
		"Butane, no version": {"a.bu", "variant: fcos\n", "version"},
		"an unknown variant": {"a.bu", "variant: plan9\nversion: 1.0.0\n", "No translator exists for variant plan9"},
		"bad YAML":           {"a.bu", "variant: fcos\nversion: [\n", "yaml: line"},
		"a Butane field": {
			"a.butane", "variant: fcos\nversion: 1.5.0\nstorage:\n  files:\n    - path: etc/a\n",
			"line 5, column 13, storage.files.0.path: path not absolute",
		},
		"a local file": {
			"a.butane", "variant: fcos\nversion: 1.5.0\nstorage:\n  files:\n    - path: /etc/a\n      contents:\n    " +
				"    local: ../../etc/passwd\n", "line 7, column 16, storage.files.0.contents.local",
		},
		"a local tree": {
			"a.butane", "variant: fcos\nversion: 1.5.0\nstorage:\n  trees:\n    - local: /etc\n", "storage.trees",
		},
		"a local key": {
			"a.butane", "variant: fcos\nversion: 1.5.0\npasswd:\n  users:\n    - name: core\n      " +
				"ssh_authorized_keys_local: [/etc/shadow]\n", "ssh_authorized_keys_local",
		},
		"a local unit": {
			"a.butane", "variant: fcos\nversion: 1.5.0\nsystemd:\n  units:\n    - name: a.service\n      " +
				"contents_local: /etc/shadow\n", "contents_local",
		},
		"two documents": {
			"a.bu", "variant: fcos\nversion: 1.5.0\n---\nvariant: fcos\n", "more than one YAML document",
		},
		"deep YAML":           {"a.bu", strings.Repeat("[", 2000) + strings.Repeat("]", 2000), "deeper than 64 levels"},
		"an alias of itself":  {"a.bu", "a: &a [*a]\n", "contains it"},
		"an alias of nothing": {"a.bu", "a: *a\n", "unknown anchor"},
		"aliases of aliases":  {"a.bu", buildAliasBomb(9, 10), "Config.MaxNodes"},
		"a tower of aliases":  {"a.bu", buildAliasBomb(100, 1), "deeper than 64 levels"},
	} {
		t.Run(name, func(t *testing.T) {
			compiled, err := ignconf.New(ignconf.Config{}).Compile(test.file, []byte(test.data))
			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorContains(t, err, test.want)
			require.NotContains(t, err.Error(), "\n")
			require.Empty(t, compiled)
		})
	}
	_, err := new(ignconf.Compiler).Compile("a.ign", nil)
	require.ErrorContains(t, err, "ignconf.New")
}

// buildAliasBomb is YAML in which each line is made of several aliases of the line before.
func buildAliasBomb(lines, width int) string {
	var b strings.Builder
	b.WriteString("a0: &a0 [x]\n")
	for i := range lines {
		fmt.Fprintf(&b, "a%d: &a%d [%s*a%d]\n", i+1, i+1, strings.Repeat(fmt.Sprintf("*a%d,", i), width-1), i)
	}
	return b.String()
}

// The size of a translated config is limited too.
func TestTranslatedBytes(t *testing.T) {
	var text strings.Builder
	text.WriteString("variant: fcos\nversion: 1.5.0\nstorage:\n  files:\n")
	for i := range 20 {
		fmt.Fprintf(&text, "  - {path: /a%d, contents: {inline: a}}\n", i)
	}
	data := []byte(text.String())
	_, err := ignconf.New(ignconf.Config{}).Compile("a.bu", data)
	require.NoError(t, err)
	_, err = ignconf.New(ignconf.Config{MaxBytes: len(data)}).Compile("a.bu", data)
	require.ErrorContains(t, err, "Config.MaxBytes")
}

// An error gives the position of a wrong value, but not the value.
func TestErrorsOmitValues(t *testing.T) {
	for _, data := range []string{
		"variant: fcos\nversion: 1.5.0\npasswd:\n  users: hunter2\n",
		"variant: fcos\nversion: 1.5.0\npasswd:\n  users:\n    - name: a\n      uid: hunter2\n",
		"variant: fcos\nversion: 1.5.0\nstorage:\n  files:\n    - path: /a\n      contents:\n        source: " +
			"https://u:hunter2@[x/\n",
		"variant: fcos\nversion: 1.5.0\nstorage:\n  files:\n    - path: /a\n      contents:\n        source: " +
			"data:hunter2\n",
		"variant: fcos\nversion: 1.5.0\nsystemd:\n  units:\n    - name: a.service\n      contents: |\n      " +
			"  [hunter2\n",
		"variant: fcos\nversion: 1.5.0\nsystemd:\n  units:\n    - name: a.service\n      contents: |\n        " +
			"[Service] hunter2\n        a=b\n",
	} {
		_, err := ignconf.New(ignconf.Config{}).Compile("a.bu", []byte(data))
		require.ErrorIs(t, err, lifecycle.Invalid, data)
		require.NotContains(t, err.Error(), "hunter2")
	}
}

func TestWarnings(t *testing.T) {
	c := ignconf.New(ignconf.Config{})
	for name, test := range map[string]struct {
		file, data string
		want       []string
	}{
		"nothing": {"a.ign", fmt.Sprintf(files, "3.4.0"), nil},
		"an unused key": {"a.ign", "{\"ignition\":{\"version\":\"3.4.0\"},\n\"storage\":{\"flies\":[]}}",
			[]string{"line 2, column 12, storage.flies: unused key flies"}},
		"a unit without section": {"a.bu", "variant: fcos\nversion: 1.5.0\nsystemd:\n  units:\n    - name: " +
			"a.service\n      enabled: true\n      contents: |\n        [Unit]\n        Description=a\n",
			[]string{
				`line 7, column 17, systemd.units.0.contents: unit "a.service" is enabled, but has no install section so enable does nothing`,
			}},
		"an unused Butane key": {"a.bu", "variant: fcos\nversion: 1.5.0\nstorage:\n  flies: []\n",
			[]string{"line 4, column 3, storage.flies: unused key flies"}},
		"an experiment": {"a.ign", fmt.Sprintf(files, "3.7.0-experimental"),
			[]string{"ignition.version: only an Ignition built with this experimental version accepts the config"}},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := c.Warnings(test.file, []byte(test.data))
			require.NoError(t, err)
			require.Empty(t, cmp.Diff(test.want, got))
			_, err = c.Compile(test.file, []byte(test.data))
			require.NoError(t, err, "a finding refuses nothing")
		})
	}
	_, err := c.Warnings("a.ign", nil)
	require.ErrorIs(t, err, lifecycle.Invalid)
	require.ErrorIs(t, err, lifecycle.Invalid)
}

func TestConcurrent(t *testing.T) {
	c := ignconf.New(ignconf.Config{})
	data, err := os.ReadFile("testdata/compute.butane")
	require.NoError(t, err)
	want, err := c.Compile("compute.butane", data)
	require.NoError(t, err)
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() {
			for range 5 {
				if got, err := c.Compile("compute.butane", data); err != nil || !bytes.Equal(want, got) {
					t.Errorf("%v", err)
				}
			}
		})
	}
	wg.Wait()
}

// largeConfigs returns configs of 8 KiB: one of a few long files, and ones of many short files,
// which cost more.
func largeConfigs() map[string][]byte {
	few, many, butane := &strings.Builder{}, &strings.Builder{}, &strings.Builder{}
	few.WriteString(`{"ignition":{"version":"3.5.0"},"storage":{"files":[`)
	for i := range 4 {
		fmt.Fprintf(few,
			`{"path":"/etc/site.d/%03d.conf","mode":420,"overwrite":true,"contents":{"source":"data:,%s"}},`, i,
			strings.Repeat("value%0A", 240))
	}
	many.WriteString(`{"ignition":{"version":"3.5.0"},"storage":{"files":[`)
	for i := range 70 {
		fmt.Fprintf(
			many,
			`{"path":"/etc/site.d/%03d.conf","mode":420,"overwrite":true,"contents":{"source":"data:,value%%20%%3D%%20%d%%20of%%20the%%20site"}},`,
			i,
			i,
		)
	}
	butane.WriteString("variant: fcos\nversion: 1.6.0\nstorage:\n  files:\n")
	for i := range 62 {
		fmt.Fprintf(butane, "    - path: /etc/site.d/%03d.conf\n      mode: 0644\n      overwrite: true\n      "+
			"contents:\n        inline: value = number %03d of the site\n", i, i)
	}
	done := func(b *strings.Builder) []byte { return []byte(strings.TrimSuffix(b.String(), ",") + "]}}") }
	return map[string][]byte{"few.ign": done(few), "many.ign": done(many), "many.butane": []byte(butane.String())}
}

func BenchmarkCompile(b *testing.B) {
	c := ignconf.New(ignconf.Config{})
	configs := largeConfigs()
	for _, name := range slices.Sorted(maps.Keys(configs)) {
		data := configs[name]
		b.Run(name, func(b *testing.B) {
			b.SetBytes(int64(len(data)))
			b.ReportAllocs()
			for b.Loop() {
				if _, err := c.Compile(name, data); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
