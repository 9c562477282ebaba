package bootsrv_test

import (
	"bytes"
	"context"
	"io"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
)

// memFiles is a Content in memory that counts what is opened and can fail.
type memFiles struct {
	mu    sync.Mutex
	files map[string]memFile
	fail  error
	opens atomic.Int64
	open  atomic.Int64 // and not closed
}

type memFile struct {
	text     string
	version  int
	modified time.Time
}

func newMemFiles(files map[string]string) *memFiles {
	m := &memFiles{files: map[string]memFile{}}
	for name, text := range files {
		m.files[name] = memFile{text: text, version: 1, modified: time.Unix(1, 0)}
	}
	return m
}

func (m *memFiles) setFile(name, text string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.files[name] = memFile{text: text, version: m.files[name].version + 1, modified: time.Now()}
}

func (m *memFiles) removeFile(name string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.files, name)
}

func (m *memFiles) setError(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.fail = err
}

func (m *memFiles) Open(_ context.Context, name string) (*bootsrv.File, error) {
	m.opens.Add(1)
	m.mu.Lock()
	defer m.mu.Unlock()
	f, ok := m.files[name]
	switch {
	case m.fail != nil:
		return nil, m.fail
	case !ok:
		return nil, lifecycle.Errorf(lifecycle.NotFound, "", "", "there is no file %s", name)
	}
	m.open.Add(1)
	return &bootsrv.File{Body: &memBody{bytes.NewReader([]byte(f.text)), m}, Size: int64(len(f.text)),
		Modified: f.modified, Version: "v" + strconv.Itoa(f.version)}, nil
}

func (m *memFiles) List(_ context.Context, dir string) (names []string, _ error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for name := range m.files {
		if rest, ok := strings.CutPrefix(name, dir+"/"); ok && !strings.Contains(rest, "/") {
			names = append(names, rest)
		}
	}
	slices.Sort(names)
	return names, nil
}

type memBody struct {
	io.ReadSeeker
	of *memFiles
}

func (b *memBody) Close() error {
	b.of.open.Add(-1)
	return nil
}

// stubCompiler is a Compiler that takes everything but what says "bad", and translates what is Butane.
type stubCompiler struct{ calls atomic.Int64 }

func (c *stubCompiler) Compile(name string, data []byte) ([]byte, error) {
	c.calls.Add(1)
	switch {
	case bytes.Contains(data, []byte("bad")):
		return nil, lifecycle.Errorf(lifecycle.Invalid, "", "", "line 1 is bad")
	case strings.HasSuffix(name, ".bu"), strings.HasSuffix(name, ".butane"):
		return append([]byte("translated: "), data...), nil
	}
	return data, nil
}
