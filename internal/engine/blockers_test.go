package engine_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/journal"
)

func TestBlockerIsNotRecordedAtEachPoll(t *testing.T) {
	counter := func(poll int) string { return fmt.Sprint("try ", poll) }
	constant := func(int) string { return "db-0" }
	for name, c := range map[string]struct {
		wait, text func(poll int) string
		most       int
	}{
		"same text":           {constant, constant, 1},
		"counter":             {constant, counter, 20},
		"counter in the name": {counter, counter, 20},
		"flapping":            {constant, func(poll int) string { return counter(poll % 2) }, 20},
	} {
		synctest.Test(t, func(t *testing.T) {
			var texts []string
			b := engine.NewBlockers(func(rec journal.Record) error { texts = append(texts, rec.Message); return nil })
			for poll := range 360 {
				b.Set(c.wait(poll), c.text(poll))
				time.Sleep(10 * time.Second)
			}
			time.Sleep(time.Minute)
			b.Close()
			require.LessOrEqual(t, len(texts), c.most, name)
			require.Equal(t, c.text(359), texts[len(texts)-1], name)
		})
	}
}

func TestBlockerFollowsNestedWaitsAfterAFailedWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var texts []string
		b := engine.NewBlockers(func(rec journal.Record) error {
			if texts = append(texts, rec.Message); len(texts) == 1 {
				return lifecycle.Unavailable
			}
			return nil
		})
		for _, change := range []func(){
			func() { b.Set("drain", "db-0") }, func() { b.Set("API", "503") },
			func() { b.End("API") }, func() { b.End("drain") },
		} {
			change()
			time.Sleep(2 * time.Minute)
		}
		b.Close()
		require.Equal(t, []string{"db-0", "db-0", "503", "db-0", ""}, texts)
	})
}
