package yamlnodes_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"go.yaml.in/yaml/v3"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/bootsrvtest"
	"github.com/ncnkit/lifecycle/bootsrv/yamlnodes"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func writeFile(tb testing.TB, dir, name, text string) {
	tb.Helper()
	require.NoError(tb, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
}

func loadNodes(tb testing.TB, dir string) (*yamlnodes.Nodes, error) {
	tb.Helper()
	n := yamlnodes.New(yamlnodes.Config{Dir: dir})
	return n, n.Load(tb.Context())
}

// The nodes of the suite, one file each, with their attributes from groups of a third file.
func TestConformance(t *testing.T) {
	bootsrvtest.RunNodes(t, func(tb bootsrvtest.TB, nodes []bootsrv.Node) bootsrv.Nodes {
		dir := t.TempDir()
		var groups []any
		for _, n := range nodes {
			groups = append(groups, map[string]any{"name": "of-" + n.Name, "attributes": n.Attributes})
			addrs := []string{}
			for _, a := range n.Addrs {
				addrs = append(addrs, a.String())
			}
			text, err := yaml.Marshal(map[string]any{"nodes": []any{map[string]any{
				"name": n.Name, "uid": n.UID, "uuid": n.UUID, "serial": n.Serial, "arch": n.Arch, "macs": n.MACs,
				"addresses": addrs, "groups": []string{"of-" + n.Name},
			}}})
			require.NoError(t, err)
			writeFile(t, dir, n.Name+".yml", string(text))
		}
		text, err := yaml.Marshal(map[string]any{"groups": groups})
		require.NoError(t, err)
		writeFile(t, dir, "groups.yaml", string(text))
		n, err := loadNodes(t, dir)
		if err != nil {
			tb.Fatalf("Load: %v", err)
		}
		return n
	})
}

// Values are kept as written, without YAML's type conversions.
func TestValues(t *testing.T) {
	dir := t.TempDir()
	writeFile(t, dir, "nodes.yaml", `
nodes:
  - name: n1
    serial: 0123
    macs: [52:54:00:12:34:56]
    attributes: {rack: 4, on: on, when: 2001-01-01, octal: 010, empty: "", time: 12:30:45, big: 12345678901234567890, text: "a: b"}
`)
	n, err := loadNodes(t, dir)
	require.NoError(t, err)
	got, err := n.Find(t.Context(), bootsrv.BySerial, "0123")
	require.NoError(t, err)
	if diff := cmp.Diff(map[string]string{"rack": "4", "on": "on", "when": "2001-01-01", "octal": "010", "empty": "",
		"time": "12:30:45", "big": "12345678901234567890", "text": "a: b"}, got.Attributes); diff != "" {
		t.Errorf("(-want +got)\n%s", diff)
	}
	require.Equal(t, []string{"52:54:00:12:34:56"}, got.MACs)
}

// Other files in the directory are ignored.
func TestOtherFiles(t *testing.T) {
	dir := t.TempDir()
	writeFile(t, dir, "nodes.yaml", "nodes: [{name: n1}]")
	writeFile(t, dir, "comments.yaml", "# nothing yet\n")
	writeFile(t, dir, "nothing.yaml", "")
	writeFile(t, dir, "lists.yaml", "nodes:\ngroups:\n")
	writeFile(t, dir, ".nodes.yaml", "{broken")
	writeFile(t, dir, "nodes.yaml~", "{broken")
	writeFile(t, dir, "README.md", "{broken")
	require.NoError(t, os.Mkdir(filepath.Join(dir, "more"), 0o700))
	writeFile(t, filepath.Join(dir, "more"), "nodes.yaml", "nodes: [{name: n2}]")
	n, err := loadNodes(t, dir)
	require.NoError(t, err)
	_, err = n.Find(t.Context(), bootsrv.ByName, "n2")
	require.ErrorIs(t, err, lifecycle.NotFound)
}

// A mounted ConfigMap is made of links.
func TestConfigMap(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(dir, "..2026"), 0o700))
	writeFile(t, filepath.Join(dir, "..2026"), "nodes.yaml", "nodes: [{name: n1}]")
	require.NoError(t, os.Symlink("..2026", filepath.Join(dir, "..data")))
	require.NoError(t, os.Symlink("..data/nodes.yaml", filepath.Join(dir, "nodes.yaml")))
	n, err := loadNodes(t, dir)
	require.NoError(t, err)
	_, err = n.Find(t.Context(), bootsrv.ByName, "n1")
	require.NoError(t, err)
}

func TestRefuses(t *testing.T) {
	file := func(text string) func(*testing.T, string) {
		return func(t *testing.T, dir string) { t.Helper(); writeFile(t, dir, "bad.yaml", text) }
	}
	secret := "canary" // must not be quoted
	for name, tc := range map[string]struct {
		spoil func(*testing.T, string)
		kind  lifecycle.Kind
		says  []string
	}{
		"no YAML": {file("nodes: [{name: n2}"), lifecycle.Invalid, []string{"bad.yaml", "line 1"}},
		"an unknown field": {
			file("nodes:\n  - name: n2\n    ip: 10.0.0.1\n"), lifecycle.Invalid,
			[]string{"bad.yaml", "line 3", "field ip not found in a node"},
		},
		"an unknown part": {file("switches: []"), lifecycle.Invalid, []string{"switches"}},
		"a field twice": {
			file("nodes:\n  - name: n2\n    name: n3\n"), lifecycle.Invalid, []string{"bad.yaml", "already defined"},
		},
		"an attribute twice": {
			file("nodes: [{name: n2, attributes: {a: 1, a: 2}}]"), lifecycle.Invalid, []string{"already defined"},
		},
		"an attribute without": {
			file("nodes: [{name: n2, attributes: {a: }}]"), lifecycle.Invalid, []string{`attribute "a" has no value`},
		},
		"a nested attribute": {
			file("nodes: [{name: n2, attributes: {a: [" + secret + "]}}]"), lifecycle.Invalid,
			[]string{"bad.yaml", "line 1"},
		},
		"a scalar for a list": {
			file("nodes: [{name: n2, attributes: " + secret + "}]"), lifecycle.Invalid, []string{"cannot unmarshal"},
		},
		"a hidden scalar": {
			file("nodes: [{name: n2, attributes: 'a`" + secret + "'}]"), lifecycle.Invalid,
			[]string{"cannot unmarshal"},
		},
		"an anchor": {file("nodes: [&n {name: n2}]"), lifecycle.Invalid, []string{"line 1", "anchors"}},
		"an alias": {
			file("groups: [{name: &n g}]\nnodes: [{name: *n}]"), lifecycle.Invalid, []string{"anchors"},
		},
		"a merge key": {file("nodes: [{name: n2, <<: {uid: u}}]"), lifecycle.Invalid, []string{"merge keys"}},
		"a tag":       {file("nodes: [{name: !!binary bjI=}]"), lifecycle.Invalid, []string{"tags"}},
		"two documents": {
			file("nodes: [{name: n2}]\n---\nnodes: [{name: n3}]"), lifecycle.Invalid,
			[]string{"more than one document"},
		},
		"a broken second one": {
			file("nodes: [{name: n2}]\n---\n{"), lifecycle.Invalid, []string{"more than one document"},
		},
		"a list at the top": {file("[{name: n2}]"), lifecycle.Invalid, []string{"bad.yaml"}},
		"no address": {
			file("nodes: [{name: n2, addresses: [2130706433]}]"), lifecycle.Invalid,
			[]string{"bad.yaml", `"n2"`, "2130706433"},
		},
		"a name twice": {file("nodes: [{name: n1}]"), lifecycle.Invalid, []string{"two nodes are called n1"}},
		"a group too few": {
			file("nodes: [{name: n2, groups: [g]}]"), lifecycle.Invalid, []string{"n2", `no group "g"`},
		},
		"a bad attribute": {
			file("nodes: [{name: n2, attributes: {a-b: " + secret + "}}]"), lifecycle.Invalid, []string{"n2", "a-b"},
		},
		"too large": {
			file(strings.Repeat("# "+secret, 1<<20)), lifecycle.Invalid, []string{"bad.yaml", "bytes"},
		},
		"a directory": {func(t *testing.T, dir string) {
			t.Helper()
			require.NoError(t, os.Mkdir(filepath.Join(dir, "bad.yaml"), 0o700))
		}, lifecycle.Invalid, []string{"bad.yaml", "not a regular file"}},
		"a pipe": {func(t *testing.T, dir string) {
			t.Helper()
			require.NoError(t, syscall.Mkfifo(filepath.Join(dir, "bad.yaml"), 0o600))
		}, lifecycle.Invalid, []string{"bad.yaml", "not a regular file"}},
		"a link that leads out": {func(t *testing.T, dir string) {
			t.Helper()
			out := t.TempDir()
			writeFile(t, out, "nodes.yaml", "nodes: [{name: n2}]")
			require.NoError(t, os.Symlink(filepath.Join(out, "nodes.yaml"), filepath.Join(dir, "bad.yaml")))
		}, lifecycle.Invalid, []string{"bad.yaml", "escapes"}},
		"a link to nothing": {func(t *testing.T, dir string) {
			t.Helper()
			require.NoError(t, os.Symlink("gone", filepath.Join(dir, "bad.yaml")))
		}, lifecycle.NotFound, []string{"bad.yaml"}},
		"a link to a device": {func(t *testing.T, dir string) {
			t.Helper()
			require.NoError(t, os.Symlink("/dev/zero", filepath.Join(dir, "bad.yaml")))
		}, lifecycle.Invalid, []string{"bad.yaml"}},
		"no node": {func(t *testing.T, dir string) {
			t.Helper()
			require.NoError(t, os.Remove(filepath.Join(dir, "good.yaml")))
		}, lifecycle.Precondition, []string{"no node in", "mounted"}},
		"no directory": {func(t *testing.T, dir string) {
			t.Helper()
			require.NoError(t, os.RemoveAll(dir))
		}, lifecycle.NotFound, nil},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			writeFile(t, dir, "good.yaml", "nodes: [{name: n1}]")
			n, err := loadNodes(t, dir)
			require.NoError(t, err)
			tc.spoil(t, dir)
			err = n.Load(t.Context())
			require.Equal(t, tc.kind, lifecycle.KindOf(err), "%v", err)
			for _, part := range tc.says {
				require.ErrorContains(t, err, part)
			}
			require.NotContains(t, err.Error(), secret)
			_, err = n.Find(t.Context(), bootsrv.ByName, "n1")
			require.NoError(t, err, "what was known before stays")
		})
	}
}

func TestConfig(t *testing.T) {
	_, err := loadNodes(t, "")
	require.ErrorIs(t, err, lifecycle.Invalid)
	dir := t.TempDir()
	writeFile(t, dir, "a.yaml", "nodes: [{name: n1}]")
	writeFile(t, dir, "b.yaml", "nodes: [{name: n2}]")
	require.ErrorIs(t, yamlnodes.New(yamlnodes.Config{Dir: dir, MaxFileBytes: 18}).Load(t.Context()), lifecycle.Invalid)
	require.ErrorIs(t, yamlnodes.New(yamlnodes.Config{Dir: dir, MaxTotalBytes: 37}).Load(t.Context()),
		lifecycle.Invalid)
	require.NoError(t, yamlnodes.New(yamlnodes.Config{Dir: dir, MaxFileBytes: 19, MaxTotalBytes: 38}).Load(t.Context()))
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	require.ErrorIs(t, yamlnodes.New(yamlnodes.Config{Dir: dir}).Load(ctx), lifecycle.Canceled)
}

// Hostile documents are refused, with resources roughly proportional to their size.
func TestHostile(t *testing.T) {
	const size = 1 << 18
	fill := func(head, unit string) string { return head + strings.Repeat(unit, (size-len(head))/len(unit)) }
	bomb := "a: &a [x,x,x,x,x,x,x,x,x]\n"
	for c := 'b'; c < 'j'; c++ {
		bomb += fmt.Sprintf("%c: &%c [%s]\n", c, c,
			strings.Join(slices.Repeat([]string{fmt.Sprintf("*%c", c-1)}, 9), ","))
	}
	for name, text := range map[string]string{
		"aliases":      bomb,
		"long aliases": fill("groups: [{name: &n "+strings.Repeat("x", size/2)+"}]\nnodes: [", "*n, ") + "]",
		"deep":         fill("", "["),
		"deep closed":  strings.Repeat("[", size/2) + strings.Repeat("]", size/2),
		"deep maps":    fill("", "{a: "),
		"deep dashes":  fill("", "- "),
		"deep keys":    fill("", "? "),
		"many keys":    "nodes:\n- attributes:\n" + strings.Join(numberedNames(5_000), ""),
		"many items":   fill("nodes:\n", "-\n"),
		"comments":     fill("nodes: [\n", "#\n"),
		"one string":   fill("nodes: '", "x"),
		"strings":      fill("nodes: ", "\"\\x41\" "),
		"documents":    fill("", "---\n"),
		"directives":   fill("", "%YAML 1.1\n"),
		"tags":         fill("", "!a "),
		"no text":      fill("", "\x00"),
	} {
		t.Run(name, func(t *testing.T) {
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			_, _, err := yamlnodes.ParseFile([]byte(text))
			runtime.ReadMemStats(&after)
			require.Error(t, err)
			require.Less(t, len(err.Error()), 1000)
			require.Less(t, (after.TotalAlloc-before.TotalAlloc)>>20, uint64(100), "MiB")
			t.Log((after.TotalAlloc-before.TotalAlloc)>>20, "MiB:", err)
		})
	}
}

func numberedNames(n int) []string {
	lines := make([]string, n)
	for i := range lines {
		lines[i] = fmt.Sprintf("   a%d: x\n", i)
	}
	return lines
}

// rewriteFile writes a file and gives it a time of its own: the clock of the test is not that of
// the file system.
func rewriteFile(t *testing.T, dir, text string) {
	t.Helper()
	writeFile(t, dir, "nodes.yaml", text)
	now := time.Now()
	require.NoError(t, os.Chtimes(filepath.Join(dir, "nodes.yaml"), now, now))
}

func TestRun(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		var mu sync.Mutex
		var told []error
		var log bytes.Buffer
		n := yamlnodes.New(yamlnodes.Config{Dir: dir, Log: slog.New(slog.NewTextHandler(&log, nil)),
			OnError: func(err error) {
				mu.Lock()
				defer mu.Unlock()
				told = append(told, err)
			}})
		reported := func(n int) []error {
			mu.Lock()
			defer mu.Unlock()
			require.Len(t, told, n)
			return slices.Clone(told)
		}
		knows := func(name string) bool {
			_, err := n.Find(t.Context(), bootsrv.ByName, name)
			return err == nil
		}
		wait := func(seconds int) { // in the middle between two looks
			time.Sleep(time.Duration(seconds) * time.Second)
			synctest.Wait()
		}
		done := make(chan error)
		go func() { done <- n.Run(ctx, time.Second) }()
		time.Sleep(time.Second / 2)
		synctest.Wait()
		require.ErrorIs(t, reported(1)[0], lifecycle.Precondition)

		rewriteFile(t, dir, "nodes: [{name: n1}]")
		wait(1)
		require.False(t, knows("n1"), "it has not settled yet")
		wait(1)
		require.True(t, knows("n1"))

		first, err := n.Find(t.Context(), bootsrv.ByName, "n1")
		require.NoError(t, err)
		wait(5)
		later, err := n.Find(t.Context(), bootsrv.ByName, "n1")
		require.NoError(t, err)
		require.Same(t, first, later, "what has not changed is not loaded again")

		rewriteFile(t, dir, "nodes: [{name: n1}, {name: n2}")
		wait(5)
		require.True(t, knows("n1"), "a broken file changes nothing")
		require.ErrorIs(t, reported(2)[1], lifecycle.Invalid)

		rewriteFile(t, dir, "nodes: [{name: n2}]")
		wait(2)
		require.True(t, knows("n2"))
		require.False(t, knows("n1"))

		for i := range 5 { // it is being written all the time
			rewriteFile(t, dir, "nodes: [{name: n3}]"+strings.Repeat("#", i))
			wait(1)
			require.False(t, knows("n3"))
		}
		wait(1)
		require.True(t, knows("n3"))
		reported(2)

		require.NoError(t, os.Rename(dir, dir+".away"))
		wait(5)
		require.True(t, knows("n3"))
		require.ErrorIs(t, reported(3)[2], lifecycle.NotFound)
		require.NoError(t, os.Rename(dir+".away", dir))
		wait(2)
		require.NoError(t, os.Rename(dir, dir+".away"))
		wait(5)
		reported(4)
		require.NoError(t, os.Rename(dir+".away", dir))
		require.Equal(t, 4, strings.Count(log.String(), "the previous list stays in use"))

		cancel()
		require.NoError(t, <-done)
	})
}

// A file that replaces another may have its size and its time: package managers and reproducible
// images set all times alike.
func TestRunReplaced(t *testing.T) {
	dir := t.TempDir()
	put := func(text string) {
		writeFile(t, dir, "new", text)
		require.NoError(t, os.Chtimes(filepath.Join(dir, "new"), time.Unix(1, 0), time.Unix(1, 0)))
		require.NoError(t, os.Rename(filepath.Join(dir, "new"), filepath.Join(dir, "nodes.yaml")))
	}
	put("nodes: [{name: n1}]")
	n, err := loadNodes(t, dir)
	require.NoError(t, err)
	synctest.Test(t, func(t *testing.T) {
		put("nodes: [{name: n2}]")
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		require.NoError(t, n.Run(ctx, time.Second))
		_, err := n.Find(t.Context(), bootsrv.ByName, "n2")
		require.NoError(t, err)
	})
}

// hookContext is a context that does something each time it is asked whether it has ended.
type hookContext struct {
	context.Context
	do func()
}

func (c hookContext) Err() error {
	c.do()
	return c.Context.Err()
}

// A mix of old and new files is not loaded.
func TestChangedWhileRead(t *testing.T) {
	dir := t.TempDir()
	writeFile(t, dir, "a.yaml", "nodes: [{name: n1}]")
	writeFile(t, dir, "b.yaml", "nodes: [{name: n2}]")
	n, err := loadNodes(t, dir)
	require.NoError(t, err)
	ctx := hookContext{t.Context(), func() { writeFile(t, dir, "b.yaml", "nodes: [{name: other}]") }}
	require.ErrorIs(t, n.Load(ctx), lifecycle.Unavailable)
	_, err = n.Find(t.Context(), bootsrv.ByName, "n2")
	require.NoError(t, err)
	require.NoError(t, n.Load(t.Context()))
	_, err = n.Find(t.Context(), bootsrv.ByName, "other")
	require.NoError(t, err)
}

// A canceled load does not count as a failure of the files.
func TestRunAfterCanceledLoad(t *testing.T) {
	dir := t.TempDir()
	writeFile(t, dir, "nodes.yaml", "nodes: [{name: n1}]")
	synctest.Test(t, func(t *testing.T) {
		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		n := yamlnodes.New(yamlnodes.Config{Dir: dir})
		require.ErrorIs(t, n.Load(canceled), lifecycle.Canceled)
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		require.NoError(t, n.Run(ctx, time.Second))
		_, err := n.Find(t.Context(), bootsrv.ByName, "n1")
		require.NoError(t, err)
	})
}

func TestRunRefuses(t *testing.T) {
	require.ErrorIs(t, yamlnodes.New(yamlnodes.Config{Dir: t.TempDir()}).Run(t.Context(), 0), lifecycle.Invalid)
}

func BenchmarkLoad(b *testing.B) {
	dir := b.TempDir()
	for i := range 10 {
		var text strings.Builder
		text.WriteString("nodes:\n")
		for j := range 10_000 {
			k := i*10_000 + j
			fmt.Fprintf(&text, "  - name: nid%06d\n    uid: %032x\n    addresses: [10.%d.%d.%d]\n    macs: "+
				"['52:54:00:%02x:%02x:%02x']\n    groups: [compute]\n",
				k, k, k>>16, k>>8&0xff, k&0xff, k>>16, k>>8&0xff, k&0xff)
		}
		writeFile(b, dir, fmt.Sprintf("nodes%d.yaml", i), text.String())
	}
	writeFile(b, dir, "groups.yaml", "groups: [{name: compute, attributes: {_ignition: compute.ign}}]")
	for b.Loop() {
		_, err := loadNodes(b, dir)
		require.NoError(b, err)
	}
}

func FuzzParse(f *testing.F) {
	for _, text := range []string{
		"nodes: [{name: n1, uid: u, addresses: [10.0.0.1], macs: [52:54:00:12:34:56], groups: [g], attributes: {a: " +
			"1}}]\ngroups: [{name: g, groups: [], attributes: {b: 2}}]",
		"nodes:\n- name: 'n'\n", "a: &a [*a]", "{", "? x\n: y", "%YAML 1.2\n---\n", "nodes: ~", "\xff\xfe",
	} {
		f.Add([]byte(text))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		nodes, groups, err := yamlnodes.ParseFile(data)
		if err != nil {
			require.NotEmpty(t, err.Error())
			return
		}
		merged, err := bootsrv.ResolveGroups(nodes, groups)
		if err != nil {
			require.ErrorIs(t, err, lifecycle.Invalid)
			return
		}
		if _, err := bootsrv.NewIndex(merged); err != nil {
			require.ErrorIs(t, err, lifecycle.Invalid)
		}
	})
}
