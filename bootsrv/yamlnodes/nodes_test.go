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

// Each node has its own file, and inherits its attributes from a group in another file.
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
				"name":      n.Name,
				"uid":       n.UID,
				"uuid":      n.UUID,
				"serial":    n.Serial,
				"arch":      n.Arch,
				"macs":      n.MACs,
				"addresses": addrs,
				"groups":    []string{"of-" + n.Name},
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
	require.Equal(t, map[string]string{
		"rack":  "4",
		"on":    "on",
		"when":  "2001-01-01",
		"octal": "010",
		"empty": "",
		"time":  "12:30:45",
		"big":   "12345678901234567890",
		"text":  "a: b",
	}, got.Attributes)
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

// A failed load names the problem, quotes no value, and keeps the previous nodes.
func TestRefuses(t *testing.T) {
	file := func(text string) func(*testing.T, string) {
		return func(t *testing.T, dir string) { t.Helper(); writeFile(t, dir, "bad.yaml", text) }
	}
	secret := "canary" // must not be quoted
	tests := map[string]struct {
		spoil   func(*testing.T, string)
		kind    lifecycle.Kind
		wantErr []string
	}{
		"no YAML": {
			spoil:   file("nodes: [{name: n2}"),
			kind:    lifecycle.Invalid,
			wantErr: []string{"bad.yaml", "line 1"},
		},
		"an unknown field": {
			spoil:   file("nodes:\n  - name: n2\n    ip: 10.0.0.1\n"),
			kind:    lifecycle.Invalid,
			wantErr: []string{"bad.yaml", "line 3", "field ip not found in a node"},
		},
		"an unknown part": {
			spoil:   file("switches: []"),
			kind:    lifecycle.Invalid,
			wantErr: []string{"switches"},
		},
		"a field twice": {
			spoil:   file("nodes:\n  - name: n2\n    name: n3\n"),
			kind:    lifecycle.Invalid,
			wantErr: []string{"bad.yaml", "already defined"},
		},
		"an attribute twice": {
			spoil:   file("nodes: [{name: n2, attributes: {a: 1, a: 2}}]"),
			kind:    lifecycle.Invalid,
			wantErr: []string{"already defined"},
		},
		"an attribute without a value": {
			spoil:   file("nodes: [{name: n2, attributes: {a: }}]"),
			kind:    lifecycle.Invalid,
			wantErr: []string{`attribute "a" has no value`},
		},
		"a nested attribute": {
			spoil:   file("nodes: [{name: n2, attributes: {a: [" + secret + "]}}]"),
			kind:    lifecycle.Invalid,
			wantErr: []string{"bad.yaml", "line 1"},
		},
		"a scalar for a list": {
			spoil:   file("nodes: [{name: n2, attributes: " + secret + "}]"),
			kind:    lifecycle.Invalid,
			wantErr: []string{"cannot unmarshal"},
		},
		"a scalar with a backtick": {
			spoil:   file("nodes: [{name: n2, attributes: 'a`" + secret + "'}]"),
			kind:    lifecycle.Invalid,
			wantErr: []string{"cannot unmarshal"},
		},
		"an anchor": {
			spoil:   file("nodes: [&n {name: n2}]"),
			kind:    lifecycle.Invalid,
			wantErr: []string{"line 1", "anchors"},
		},
		"an alias": {
			spoil:   file("groups: [{name: &n g}]\nnodes: [{name: *n}]"),
			kind:    lifecycle.Invalid,
			wantErr: []string{"anchors"},
		},
		"a merge key": {
			spoil:   file("nodes: [{name: n2, <<: {uid: u}}]"),
			kind:    lifecycle.Invalid,
			wantErr: []string{"merge keys"},
		},
		"a tag": {
			spoil:   file("nodes: [{name: !!binary bjI=}]"),
			kind:    lifecycle.Invalid,
			wantErr: []string{"tags"},
		},
		"a leading !": {
			spoil:   file("nodes: [{name: n2, attributes: {test: ! true}}]"),
			kind:    lifecycle.Invalid,
			wantErr: []string{"quotes"},
		},
		"two documents": {
			spoil:   file("nodes: [{name: n2}]\n---\nnodes: [{name: n3}]"),
			kind:    lifecycle.Invalid,
			wantErr: []string{"more than one document"},
		},
		"a broken second document": {
			spoil:   file("nodes: [{name: n2}]\n---\n{"),
			kind:    lifecycle.Invalid,
			wantErr: []string{"more than one document"},
		},
		"a list at the top": {
			spoil:   file("[{name: n2}]"),
			kind:    lifecycle.Invalid,
			wantErr: []string{"bad.yaml"},
		},
		"no address": {
			spoil:   file("nodes: [{name: n2, addresses: [2130706433]}]"),
			kind:    lifecycle.Invalid,
			wantErr: []string{"bad.yaml", `"n2"`, "2130706433"},
		},
		"a name twice": {
			spoil:   file("nodes: [{name: n1}]"),
			kind:    lifecycle.Invalid,
			wantErr: []string{"two nodes are called n1"},
		},
		"an unknown group": {
			spoil:   file("nodes: [{name: n2, groups: [g]}]"),
			kind:    lifecycle.Invalid,
			wantErr: []string{"n2", `no group "g"`},
		},
		"a bad attribute": {
			spoil:   file("nodes: [{name: n2, attributes: {a-b: " + secret + "}}]"),
			kind:    lifecycle.Invalid,
			wantErr: []string{"n2", "a-b"},
		},
		"too large": {
			spoil:   file(strings.Repeat("# "+secret, 1<<20)),
			kind:    lifecycle.Invalid,
			wantErr: []string{"bad.yaml", "bytes"},
		},
		"a directory": {
			spoil: func(t *testing.T, dir string) {
				t.Helper()
				require.NoError(t, os.Mkdir(filepath.Join(dir, "bad.yaml"), 0o700))
			},
			kind:    lifecycle.Invalid,
			wantErr: []string{"bad.yaml", "not a regular file"},
		},
		"a pipe": {
			spoil: func(t *testing.T, dir string) {
				t.Helper()
				require.NoError(t, syscall.Mkfifo(filepath.Join(dir, "bad.yaml"), 0o600))
			},
			kind:    lifecycle.Invalid,
			wantErr: []string{"bad.yaml", "not a regular file"},
		},
		"a link that leads out": {
			spoil: func(t *testing.T, dir string) {
				t.Helper()
				out := t.TempDir()
				writeFile(t, out, "nodes.yaml", "nodes: [{name: n2}]")
				require.NoError(t, os.Symlink(filepath.Join(out, "nodes.yaml"), filepath.Join(dir, "bad.yaml")))
			},
			kind:    lifecycle.Invalid,
			wantErr: []string{"bad.yaml", "escapes"},
		},
		"a link to nothing": {
			spoil: func(t *testing.T, dir string) {
				t.Helper()
				require.NoError(t, os.Symlink("gone", filepath.Join(dir, "bad.yaml")))
			},
			kind:    lifecycle.NotFound,
			wantErr: []string{"bad.yaml"},
		},
		"a link to a device": {
			spoil: func(t *testing.T, dir string) {
				t.Helper()
				require.NoError(t, os.Symlink("/dev/zero", filepath.Join(dir, "bad.yaml")))
			},
			kind:    lifecycle.Invalid,
			wantErr: []string{"bad.yaml"},
		},
		"no node": {
			spoil: func(t *testing.T, dir string) {
				t.Helper()
				require.NoError(t, os.Remove(filepath.Join(dir, "good.yaml")))
			},
			kind:    lifecycle.Precondition,
			wantErr: []string{"no node in", "mounted"},
		},
		"no directory": {
			spoil: func(t *testing.T, dir string) {
				t.Helper()
				require.NoError(t, os.RemoveAll(dir))
			},
			kind: lifecycle.NotFound,
		},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			writeFile(t, dir, "good.yaml", "nodes: [{name: n1}]")
			n, err := loadNodes(t, dir)
			require.NoError(t, err)

			tc.spoil(t, dir)
			err = n.Load(t.Context())

			require.Equal(t, tc.kind, lifecycle.KindOf(err), "%v", err)
			for _, part := range tc.wantErr {
				require.ErrorContains(t, err, part)
			}
			require.NotContains(t, err.Error(), secret)
			_, err = n.Find(t.Context(), bootsrv.ByName, "n1")
			require.NoError(t, err, "the previous nodes stay in use")
		})
	}
}

func TestConfig(t *testing.T) {
	dir := t.TempDir()
	writeFile(t, dir, "a.yaml", "nodes: [{name: n1}]")
	writeFile(t, dir, "b.yaml", "nodes: [{name: n2}]")
	const fileSize = int64(len("nodes: [{name: n1}]"))
	tests := map[string]struct {
		cfg  yamlnodes.Config
		want error
	}{
		"no directory":    {yamlnodes.Config{}, lifecycle.Invalid},
		"file too large":  {yamlnodes.Config{Dir: dir, MaxFileBytes: fileSize - 1}, lifecycle.Invalid},
		"total too large": {yamlnodes.Config{Dir: dir, MaxTotalBytes: 2*fileSize - 1}, lifecycle.Invalid},
		"at the limits":   {yamlnodes.Config{Dir: dir, MaxFileBytes: fileSize, MaxTotalBytes: 2 * fileSize}, nil},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			require.ErrorIs(t, yamlnodes.New(tt.cfg).Load(t.Context()), tt.want)
		})
	}

	t.Run("canceled context", func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		require.ErrorIs(t, yamlnodes.New(yamlnodes.Config{Dir: dir}).Load(ctx), lifecycle.Canceled)
	})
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
	tests := map[string]string{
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
	}
	for name, text := range tests {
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

// rewriteFile writes nodes.yaml, and stamps it with the test's fake time, which the file system
// does not use.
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
		var errs []error
		var log bytes.Buffer
		onError := func(err error) {
			mu.Lock()
			defer mu.Unlock()
			errs = append(errs, err)
		}
		logger := slog.New(slog.NewTextHandler(&log, nil))
		nodes := yamlnodes.New(yamlnodes.Config{Dir: dir, Log: logger, OnError: onError})

		requireErrorCount := func(count int) []error {
			mu.Lock()
			defer mu.Unlock()
			require.Len(t, errs, count)
			return slices.Clone(errs)
		}
		hasNode := func(name string) bool {
			_, err := nodes.Find(t.Context(), bootsrv.ByName, name)
			return err == nil
		}
		waitPolls := func(polls int) {
			time.Sleep(time.Duration(polls) * time.Second)
			synctest.Wait()
		}

		done := make(chan error)
		go func() { done <- nodes.Run(ctx, time.Second) }()
		time.Sleep(time.Second / 2) // so that the test always acts between two polls
		synctest.Wait()
		require.ErrorIs(t, requireErrorCount(1)[0], lifecycle.Precondition)

		rewriteFile(t, dir, "nodes: [{name: n1}]")
		waitPolls(1)
		require.False(t, hasNode("n1"), "it has not settled yet")
		waitPolls(1)
		require.True(t, hasNode("n1"))

		first, err := nodes.Find(t.Context(), bootsrv.ByName, "n1")
		require.NoError(t, err)
		waitPolls(5)
		later, err := nodes.Find(t.Context(), bootsrv.ByName, "n1")
		require.NoError(t, err)
		require.Same(t, first, later, "an unchanged file is not loaded again")

		rewriteFile(t, dir, "nodes: [{name: n1}, {name: n2}")
		waitPolls(5)
		require.True(t, hasNode("n1"), "a broken file changes nothing")
		require.ErrorIs(t, requireErrorCount(2)[1], lifecycle.Invalid)

		rewriteFile(t, dir, "nodes: [{name: n2}]")
		waitPolls(2)
		require.True(t, hasNode("n2"))
		require.False(t, hasNode("n1"))

		for i := range 5 { // the file keeps changing
			rewriteFile(t, dir, "nodes: [{name: n3}]"+strings.Repeat("#", i))
			waitPolls(1)
			require.False(t, hasNode("n3"))
		}
		waitPolls(1)
		require.True(t, hasNode("n3"))
		requireErrorCount(2)

		require.NoError(t, os.Rename(dir, dir+".away"))
		waitPolls(5)
		require.True(t, hasNode("n3"))
		require.ErrorIs(t, requireErrorCount(3)[2], lifecycle.NotFound)

		// After a recovery, the same error is reported again.
		require.NoError(t, os.Rename(dir+".away", dir))
		waitPolls(2)
		require.NoError(t, os.Rename(dir, dir+".away"))
		waitPolls(5)
		requireErrorCount(4)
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

// hookContext calls do on each call of Err, which Load makes before it reads each file.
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
	seeds := []string{
		"nodes: [{name: n1, uid: u, addresses: [10.0.0.1], macs: [52:54:00:12:34:56], groups: [g], attributes: {a: " +
			"1}}]\ngroups: [{name: g, groups: [], attributes: {b: 2}}]",
		"nodes:\n- name: 'n'\n", "a: &a [*a]", "{", "? x\n: y", "%YAML 1.2\n---\n", "nodes: ~", "\xff\xfe",
	}
	for _, text := range seeds {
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
