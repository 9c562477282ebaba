package bootsrv_test

import (
	"context"
	"testing"
	"testing/fstest"
	"time"

	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/bootsrvtest"
)

func TestFS(t *testing.T) {
	bootsrvtest.RunContent(t, func(bootsrvtest.TB) bootsrvtest.ContentHarness {
		files := fstest.MapFS{}
		put := func(_ context.Context, name string, data []byte) error {
			files[name] = &fstest.MapFile{Data: data, ModTime: time.Now()}
			return nil
		}
		return bootsrvtest.ContentHarness{Content: bootsrv.NewFS(files), Put: put}
	})
}
