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

func (c *faultyContent) putFile(_ context.Context, name string, data []byte) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.files[name] = slices.Clone(data)
	c.puts[name]++
	return nil
}

func (c *faultyContent) Open(ctx context.Context, name string) (*bootsrv.File, error) {
	if err := ctx.Err(); err != nil {
		if c.fault == "hides cancellation" {
			return nil, fmt.Errorf("%s", err)
		}
		return nil, err
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.fault == "cleans names" {
		name = strings.TrimSuffix(strings.ReplaceAll(name, "//", "/"), "/")
	}
	if c.fault == "folds case" {
		name = strings.ToLower(name)
	}

	data, ok := c.files[name]
	if !ok && c.fault == "has no kinds" {
		return nil, fs.ErrNotExist
	}
	if !ok {
		return nil, lifecycle.NotFound.Errorf("there is no file %s", name)
	}

	f := &bootsrv.File{
		Body: memoryBody{bytes.NewReader(data)}, Size: int64(len(data)), Modified: time.Unix(1, 0),
		Version: fmt.Sprint(c.puts[name]),
	}
	switch c.fault {
	case "version is the size":
		f.Version = fmt.Sprint(len(data))
	case "version is random":
		f.Version = rand.Text()
	case "quotes the version":
		f.Version = `"1"`
	case "truncates files":
		f.Body = memoryBody{bytes.NewReader(data[:min(len(data), 1<<20)])}
	}
	return f, nil
}

type memoryBody struct{ *bytes.Reader }

func (memoryBody) Close() error { return nil }

func (c *faultyContent) List(_ context.Context, dir string) ([]string, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	var names []string
	for name := range c.files {
		rest, ok := strings.CutPrefix(name, dir+"/")
		isListed := c.fault == "lists recursively" || !strings.Contains(rest, "/")
		if ok && isListed {
			names = append(names, rest)
		}
	}

	slices.Sort(names)
	if c.fault == "lists backwards" {
		slices.Reverse(names)
	}
	return names, nil
}

func (c *faultyContent) Store(ctx context.Context, name string, write func(io.Writer) error) error {
	if !fs.ValidPath(name) || name == "." || strings.Contains(name, "\x00") || len(name) > 1000 {
		return lifecycle.NotFound.Errorf("no name")
	}
	c.mu.Lock()
	_, existedBefore := c.files[name]
	c.mu.Unlock()

	var b bytes.Buffer
	if c.fault == "shows partial files" {
		_ = c.putFile(ctx, name, nil)
	}
	err := write(&b)
	if err != nil && c.fault == "keeps partial files" {
		_ = c.putFile(ctx, name, b.Bytes())
	}
	if err != nil && c.fault == "replaces the error" {
		return io.ErrShortWrite
	}
	if err != nil {
		return err
	}

	c.mu.Lock()
	_, exists := c.files[name]
	c.mu.Unlock()
	if c.fault == "checks existence too early" {
		exists = existedBefore
	}
	if exists && c.fault != "overwrites files" {
		return nil
	}
	return c.putFile(ctx, name, b.Bytes())
}

// recordingTB records the failures that the suite reports.
type recordingTB struct {
	ctx      context.Context
	failures []string
}

func (*recordingTB) Helper()                     {}
func (rt *recordingTB) Context() context.Context { return rt.ctx }
func (rt *recordingTB) Errorf(format string, args ...any) {
	rt.failures = append(rt.failures, fmt.Sprintf(format, args...))
}
func (rt *recordingTB) Fatalf(format string, args ...any) { rt.Errorf(format, args...) }

// The suite reports each injected fault, and passes a correct content.
func TestRunContentDetectsFaults(t *testing.T) {
	tests := map[string]string{
		"no fault":                   "",
		"cleans names":               "an invalid name is NotFound",
		"folds case":                 "a missing file is NotFound",
		"has no kinds":               "a missing file is NotFound",
		"version is the size":        "Version changes only with the content",
		"version is random":          "Version changes only with the content",
		"quotes the version":         "Open returns the content that was put",
		"truncates files":            "Body supports Seek",
		"lists recursively":          "a listing has the files of one directory",
		"lists backwards":            "a listing has the files of one directory",
		"hides cancellation":         "a canceled context is reported",
		"shows partial files":        "an incomplete file is not visible",
		"keeps partial files":        "a failed Store leaves no file",
		"replaces the error":         "a failed Store leaves no file",
		"checks existence too early": "Store does not replace a file created during the call",
		"overwrites files":           "Store does not replace an existing file",
	}
	for fault, want := range tests {
		t.Run(fault, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				recorder := &recordingTB{ctx: t.Context()}

				bootsrvtest.RunContent(recorder, func(bootsrvtest.TB) bootsrvtest.ContentHarness {
					content := &faultyContent{fault: fault, files: map[string][]byte{}, puts: map[string]int{}}
					return bootsrvtest.ContentHarness{
						Content: content,
						Put:     content.putFile,
						Timeout: 100 * time.Millisecond,
					}
				})

				if want == "" {
					require.Empty(t, recorder.failures)
					return
				}
				require.Contains(t, strings.Join(recorder.failures, "\n"), want)
			})
		})
	}
}
