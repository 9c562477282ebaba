package bootsrvtest_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/bootsrvtest"
)

// faultyContent is a Content and Storer with one fault, or none.
type faultyContent struct {
	fault string
	mu    sync.Mutex
	files map[string][]byte
	puts  map[string]int
}

func (m *faultyContent) putFile(_ context.Context, name string, data []byte) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.files[name] = slices.Clone(data)
	m.puts[name]++
	return nil
}

func (m *faultyContent) Open(ctx context.Context, name string) (*bootsrv.File, error) {
	if err := ctx.Err(); err != nil && m.fault != "says Internal" {
		return nil, err
	} else if err != nil {
		return nil, fmt.Errorf("%s", err)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.fault == "cleans names" {
		name = strings.TrimSuffix(strings.ReplaceAll(name, "//", "/"), "/")
	}
	if m.fault == "folds case" {
		name = strings.ToLower(name)
	}
	data, ok := m.files[name]
	if !ok && m.fault == "has no kinds" {
		return nil, fs.ErrNotExist
	}
	if !ok {
		return nil, lifecycle.NotFound.Errorf("there is no file %s", name)
	}
	f := &bootsrv.File{
		Body: memoryBody{bytes.NewReader(data)}, Size: int64(len(data)), Modified: time.Unix(1, 0),
		Version: fmt.Sprint(m.puts[name]),
	}
	switch m.fault {
	case "version of the size":
		f.Version = fmt.Sprint(len(data))
	case "version of the read":
		f.Version = rand.Text()
	case "quotes":
		f.Version = `"1"`
	case "cuts":
		f.Body = memoryBody{bytes.NewReader(data[:min(len(data), 1<<20)])}
	}
	return f, nil
}

type memoryBody struct{ *bytes.Reader }

func (memoryBody) Close() error { return nil }

func (m *faultyContent) List(_ context.Context, dir string) ([]string, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	var names []string
	for name := range m.files {
		rest, ok := strings.CutPrefix(name, dir+"/")
		if ok && (m.fault == "lists deep" || !strings.Contains(rest, "/")) {
			names = append(names, rest)
		}
	}
	slices.Sort(names)
	if m.fault == "lists backwards" {
		slices.Reverse(names)
	}
	return names, nil
}

func (m *faultyContent) Store(ctx context.Context, name string, write func(io.Writer) error) error {
	if !fs.ValidPath(name) || name == "." || strings.Contains(name, "\x00") || len(name) > 1000 {
		return lifecycle.NotFound.Errorf("no name")
	}
	m.mu.Lock()
	_, before := m.files[name]
	m.mu.Unlock()
	var b bytes.Buffer
	if m.fault == "shows parts" {
		_ = m.putFile(ctx, name, nil)
	}
	err := write(&b)
	if err != nil && m.fault == "keeps parts" {
		_ = m.putFile(ctx, name, b.Bytes())
	}
	if err != nil && m.fault == "forgets why" {
		return io.ErrShortWrite
	}
	if err != nil {
		return err
	}
	m.mu.Lock()
	_, there := m.files[name]
	m.mu.Unlock()
	if m.fault == "looks once" {
		there = before
	}
	if there && m.fault != "replaces" {
		return nil
	}
	return m.putFile(ctx, name, b.Bytes())
}

// recordingTB records the failures that the suite reports.
type recordingTB struct {
	ctx context.Context
	all []string
}

func (*recordingTB) Helper()                    {}
func (f *recordingTB) Context() context.Context { return f.ctx }
func (f *recordingTB) Errorf(format string, args ...any) {
	f.all = append(f.all, fmt.Sprintf(format, args...))
}
func (f *recordingTB) Fatalf(format string, args ...any) { f.Errorf(format, args...) }

// The suite reports each injected fault, and passes a correct content.
func TestRunContentDetectsFaults(t *testing.T) {
	for fault, want := range map[string]string{
		"":                    "",
		"cleans names":        "an invalid name is NotFound",
		"folds case":          "a missing file is NotFound",
		"has no kinds":        "a missing file is NotFound",
		"version of the size": "Version changes only with the content",
		"version of the read": "Version changes only with the content",
		"quotes":              "Open returns the content that was put",
		"cuts":                "Body supports Seek",
		"lists deep":          "a listing has the files of one directory",
		"lists backwards":     "a listing has the files of one directory",
		"says Internal":       "a canceled context is reported",
		"shows parts":         "an incomplete file is not visible",
		"keeps parts":         "a failed Store leaves no file",
		"forgets why":         "a failed Store leaves no file",
		"looks once":          "Store does not replace a file created during the call",
		"replaces":            "Store does not replace an existing file",
	} {
		t.Run(fault, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &recordingTB{ctx: t.Context()}
				bootsrvtest.RunContent(f, func(bootsrvtest.TB) bootsrvtest.ContentHarness {
					m := &faultyContent{fault: fault, files: map[string][]byte{}, puts: map[string]int{}}
					return bootsrvtest.ContentHarness{Content: m, Put: m.putFile, Timeout: 100 * time.Millisecond}
				})
				if want == "" {
					require.Empty(t, f.all)
					return
				}
				require.Contains(t, strings.Join(f.all, "\n"), want)
			})
		})
	}
}
