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
	wantFragment := map[string]string{ // a fragment that each translation must contain
		"compute.butane":    `"path":"/etc/hostname"`,
		"partitions.butane": `"label":"root"`,
		"raid.butane":       `"level":"raid0"`,
		"luks.butane":       `"tpm2":true`,
		"units.bu":          `"name":"slurmd.service"`,
		"merge.bu":          `"httpTotal":300`,
		"flatcar.butane":    `"mitigations=auto"`,
		"openshift.bu":      `"path":"/etc/chrony.conf"`,
		"edge.bu":           `"name":"bob"`,
		"iot.bu":            `"serial-getty@ttyS0.service"`,
	}
	paths, err := filepath.Glob("testdata/*.bu*")
	require.NoError(t, err)
	require.Len(t, paths, len(wantFragment))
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
			require.Contains(t, string(compiled), wantFragment[filepath.Base(path)])

			var compact bytes.Buffer
			require.NoError(t, json.Compact(&compact, compiled))
			require.Equal(t, compact.String(), string(compiled), "the output is compact JSON")

			again, err := c.Compile(path, data)
			require.NoError(t, err)
			require.Equal(t, string(compiled), string(again))

			served, err := c.Compile("x.ign", compiled)
			require.NoError(t, err)
			require.Equal(t, string(compiled), string(served))
		})
	}
}

// ignitionFormat is a valid Ignition config, with a placeholder for its version.
const ignitionFormat = `{"ignition":{"version":"%s"},"storage":{"files":[{"path":"/etc/a","mode":420,"contents":{"source":"data:,a"}}]}}`

// Every 3.x version is accepted, and served unchanged.
func TestIgnition(t *testing.T) {
	c := ignconf.New(ignconf.Config{})
	versions := []string{
		"3.0.0", "3.1.0", "3.2.0", "3.3.0", "3.4.0", "3.5.0", "3.6.0", "3.7.0-experimental",
	}
	for _, version := range versions {
		for _, name := range []string{"a.ign", "a.json", "a", "https://example.com/a?b=c.d"} {
			t.Run(version+" "+name, func(t *testing.T) {
				written := "\n\t " + fmt.Sprintf(ignitionFormat, version) + "\n"

				compiled, err := c.Compile(name, []byte(written))

				require.NoError(t, err, version)
				require.Equal(t, written, string(compiled))
			})
		}
	}
}

// A node's Ignition may be newer than the server's.
func TestIgnitionOfTheLatestStableVersion(t *testing.T) {
	c := ignconf.New(ignconf.Config{})
	tests := map[string]int{
		`{"ignition":{"version":"3.6.0"}}`:                                               0,
		`{"ignition":{"version":"3.7.0"}}`:                                               1,
		`{"ignition":{"version":"3.10.0"},"future":1}`:                                   2,
		fmt.Sprintf(ignitionFormat, "3.8.0-experimental"):                                2,
		strings.ReplaceAll(fmt.Sprintf(ignitionFormat, "3.7.0"), "data:,a", "oci://a/b"): 2,
	}
	for config, warnings := range tests {
		t.Run(fmt.Sprintf("%.60q", config), func(t *testing.T) {
			compiled, err := c.Compile("node.ign", []byte(config))
			require.NoError(t, err, config)
			require.Equal(t, config, string(compiled))

			found, err := c.Warnings("node.ign", []byte(config))
			require.NoError(t, err)
			require.Len(t, found, warnings, config)
		})
	}
}

// The Fedora CoreOS documentation uses this version.
func TestCurrentButaneIsTranslated(t *testing.T) {
	compiled, err := ignconf.New(ignconf.Config{}).Compile("node.bu", []byte("variant: fcos\nversion: 1.7.0\n"))

	require.NoError(t, err)
	require.JSONEq(t, `{"ignition":{"version":"3.6.0"}}`, string(compiled))
}

func TestButaneIsDetectedByContent(t *testing.T) {
	for _, name := range []string{"node.yaml", "node.yml", "node.fcc", "node"} {
		t.Run(name, func(t *testing.T) {
			compiled, err := ignconf.New(ignconf.Config{}).Compile(name,
				[]byte("# a node\nversion: 1.5.0\nvariant: fcos\n"))

			require.NoError(t, err)
			require.JSONEq(t, `{"ignition":{"version":"3.4.0"}}`, string(compiled))
		})
	}
}

func TestCompileRefusesInvalidConfigs(t *testing.T) {
	tests := map[string]struct{ file, data, want string }{
		"empty": {file: "a.ign", want: "a.ign is refused: it is empty"},
		"no JSON": {
			file: "a.ign",
			data: "{\n  \"ignition\": {,\n}",
			want: "line 2, column 17: invalid character ','",
		},
		"a wrong type": {
			file: "a.ign",
			data: `{"ignition":{"version":7}}`,
			want: "line 1, column 25: json: cannot unmarshal number",
		},
		"no version": {
			file: "a.ign",
			data: "{}",
			want: "ignition.version: unknown version: write 3.0.0",
		},
		"version 2": {file: "a.ign", data: `{"ignition":{"version":"2.3.0"}}`, want: "ignition.version"},
		"version 4": {file: "a.ign", data: `{"ignition":{"version":"4.0.0"}}`, want: "ignition.version"},
		"newer, and wrong": {
			file: "a.ign",
			data: strings.ReplaceAll(fmt.Sprintf(ignitionFormat, "3.9.0"), "/etc/a", "etc/a"),
			want: "line 1, column 61, storage.files.0.path",
		},
		"an unknown scheme": {
			file: "a.ign",
			data: strings.ReplaceAll(fmt.Sprintf(ignitionFormat, "3.5.0"), "data:,a", "oci://a/b"),
			want: "contents.source",
		},
		"newer Butane": {
			file: "a.bu",
			data: "variant: fcos\nversion: 1.8.0\n",
			want: "translate it first",
		},
		"a relative path": {
			file: "dir/a.ign",
			data: strings.ReplaceAll(fmt.Sprintf(ignitionFormat, "3.4.0"), "/etc/a", "etc/a"),
			want: "a.ign is refused: line 1, column 61, storage.files.0.path: path not absolute",
		},
		"a duplicate unit": {
			file: "a.ign",
			data: `{"ignition":{"version":"3.0.0"},"systemd":{"units":[{"name":"a.service"},{"name":"a.service"}]}}`,
			want: "systemd.units.1: duplicate entry",
		},
		"trailing text": {
			file: "a.ign",
			data: fmt.Sprintf(ignitionFormat, "3.4.0") + "x",
			want: "invalid character 'x'",
		},
		"Butane": {file: "a.ign", data: "variant: fcos\n", want: "invalid character 'v'"},
		"too many values": {
			file: "a.ign",
			data: `{"ignition":{"version":"3.0.0"},"storage":{"files":[` + strings.Repeat("{},", 50000) + "{}]}}",
			want: "Config.MaxNodes",
		},
		"deep JSON": {file: "a.ign", data: strings.Repeat("[", 1<<20), want: "deeper than 64 levels"},
		"large": {
			file: "a.ign",
			data: strings.Repeat(" ", 4<<20+1),
			want: "limit of 4194304 (in Go, Config.MaxBytes)",
		},
		"many errors": {
			file: "a.ign",
			data: `{"ignition":{"version":"3.0.0"},"storage":{"files":[{"path":"a"},{"path":"b"},{"path":"c"},{"path":"d"},{"path":"e"},{"path":"f"},{"path":"g"}]}}`,
			want: "; and 2 more",
		},
		"no Butane":          {file: "a.bu", want: "a.bu is refused: it is empty"},
		"no variant":         {file: "a.bu", data: "version: 1.0.0\n", want: "variant"},
		"Butane, no version": {file: "a.bu", data: "variant: fcos\n", want: "version"},
		"an unknown variant": {
			file: "a.bu",
			data: "variant: plan9\nversion: 1.0.0\n",
			want: "No translator exists for variant plan9",
		},
		"bad YAML": {file: "a.bu", data: "variant: fcos\nversion: [\n", want: "yaml: line"},
		"a Butane field": {
			file: "a.butane",
			data: "variant: fcos\nversion: 1.5.0\nstorage:\n  files:\n    - path: etc/a\n",
			want: "line 5, column 13, storage.files.0.path: path not absolute",
		},
		"a local file": {
			file: "a.butane",
			data: "variant: fcos\nversion: 1.5.0\nstorage:\n  files:\n    - path: /etc/a\n      contents:\n    " +
				"    local: ../../etc/passwd\n",
			want: "line 7, column 16, storage.files.0.contents.local",
		},
		"a local tree": {
			file: "a.butane",
			data: "variant: fcos\nversion: 1.5.0\nstorage:\n  trees:\n    - local: /etc\n",
			want: "storage.trees",
		},
		"a local key": {
			file: "a.butane",
			data: "variant: fcos\nversion: 1.5.0\npasswd:\n  users:\n    - name: core\n      " +
				"ssh_authorized_keys_local: [/etc/shadow]\n",
			want: "ssh_authorized_keys_local",
		},
		"a local unit": {
			file: "a.butane",
			data: "variant: fcos\nversion: 1.5.0\nsystemd:\n  units:\n    - name: a.service\n      " +
				"contents_local: /etc/shadow\n",
			want: "contents_local",
		},
		"a leading !": {
			file: "a.bu",
			data: "variant: fcos\nversion: 1.5.0\npasswd:\n  users:\n    - name: core\n      password_hash: !\n",
			want: "put the value in quotes",
		},
		"two documents": {
			file: "a.bu",
			data: "variant: fcos\nversion: 1.5.0\n---\nvariant: fcos\n",
			want: "more than one YAML document",
		},
		"deep YAML": {
			file: "a.bu",
			data: strings.Repeat("[", 2000) + strings.Repeat("]", 2000),
			want: "deeper than 64 levels",
		},
		"an alias of itself":  {file: "a.bu", data: "a: &a [*a]\n", want: "contains it"},
		"an alias of nothing": {file: "a.bu", data: "a: *a\n", want: "unknown anchor"},
		"aliases of aliases":  {file: "a.bu", data: buildAliasBomb(9, 10), want: "Config.MaxNodes"},
		"deeply nested aliases": {
			file: "a.bu",
			data: buildAliasBomb(100, 1),
			want: "deeper than 64 levels",
		},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			compiled, err := ignconf.New(ignconf.Config{}).Compile(test.file, []byte(test.data))

			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorContains(t, err, test.want)
			require.NotContains(t, err.Error(), "\n")
			require.Empty(t, compiled)
		})
	}

	t.Run("zero Compiler", func(t *testing.T) {
		_, err := new(ignconf.Compiler).Compile("a.ign", nil)
		require.ErrorContains(t, err, "ignconf.New")
	})
}

// buildAliasBomb returns YAML in which each line has width aliases of the line before.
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
	const (
		header = "variant: fcos\nversion: 1.5.0\n"
		file   = header + "storage:\n  files:\n    - path: /a\n      contents:\n        source: "
		unit   = header + "systemd:\n  units:\n    - name: a.service\n      contents: |\n        "
	)
	tests := map[string]string{
		"string for a list":    header + "passwd:\n  users: hunter2\n",
		"string for a number":  header + "passwd:\n  users:\n    - name: a\n      uid: hunter2\n",
		"malformed URL":        file + "https://u:hunter2@[x/\n",
		"malformed data URL":   file + "data:hunter2\n",
		"unclosed section":     unit + "[hunter2\n",
		"text after a section": unit + "[Service] hunter2\n        a=b\n",
	}
	for name, data := range tests {
		t.Run(name, func(t *testing.T) {
			_, err := ignconf.New(ignconf.Config{}).Compile("a.bu", []byte(data))

			require.ErrorIs(t, err, lifecycle.Invalid, data)
			require.NotContains(t, err.Error(), "hunter2")
		})
	}
}

func TestWarnings(t *testing.T) {
	c := ignconf.New(ignconf.Config{})
	tests := map[string]struct {
		file, data string
		want       []string
	}{
		"no warnings": {file: "a.ign", data: fmt.Sprintf(ignitionFormat, "3.4.0")},
		"an unused key": {
			file: "a.ign",
			data: "{\"ignition\":{\"version\":\"3.4.0\"},\n\"storage\":{\"flies\":[]}}",
			want: []string{"line 2, column 12, storage.flies: unused key flies"},
		},
		"a unit without section": {
			file: "a.bu",
			data: "variant: fcos\nversion: 1.5.0\nsystemd:\n  units:\n    - name: " +
				"a.service\n      enabled: true\n      contents: |\n        [Unit]\n        Description=a\n",
			want: []string{
				`line 7, column 17, systemd.units.0.contents: unit "a.service" is enabled, but has no install section so enable does nothing`,
			},
		},
		"an unused Butane key": {
			file: "a.bu",
			data: "variant: fcos\nversion: 1.5.0\nstorage:\n  flies: []\n",
			want: []string{"line 4, column 3, storage.flies: unused key flies"},
		},
		"an experimental version": {
			file: "a.ign",
			data: fmt.Sprintf(ignitionFormat, "3.7.0-experimental"),
			want: []string{
				"ignition.version: only an Ignition built with this experimental version accepts the config",
			},
		},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			got, err := c.Warnings(test.file, []byte(test.data))

			require.NoError(t, err)
			require.Empty(t, cmp.Diff(test.want, got))

			_, err = c.Compile(test.file, []byte(test.data))
			require.NoError(t, err, "a warning does not reject the config")
		})
	}

	t.Run("invalid config", func(t *testing.T) {
		_, err := c.Warnings("a.ign", nil)
		require.ErrorIs(t, err, lifecycle.Invalid)
	})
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

func TestButaneIsTranslatedOrRefused(t *testing.T) {
	const butane = `"variant": "flatcar", "version": "1.1.0"`
	tests := map[string]struct{ name, text, want string }{
		"YAML named .ign":      {"worker.ign", "variant: flatcar\nversion: 1.1.0\n", "name it *.bu"},
		"quoted key, no .bu":   {"worker.yaml", "\"variant\": flatcar\nversion: 1.1.0\n", "is refused"},
		"indented, no .bu":     {"worker.yaml", "  variant: flatcar\n  version: 1.1.0\n", "is refused"},
		"Butane in JSON style": {"worker.json", "{" + butane + "}", "is refused"},
		"with a stray version": {"worker.ign", "{" + butane + `, "ignition": {"version": "2.0.0"}}`, "is refused"},
	}
	c := ignconf.New(ignconf.Config{})

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			_, err := c.Compile(tt.name, []byte(tt.text))
			require.ErrorContains(t, err, tt.want)

			translated, err := c.Compile("worker.bu", []byte(tt.text))
			require.NoError(t, err)
			require.JSONEq(t, `{"ignition": {"version": "3.4.0"}}`, string(translated))
		})
	}
}
