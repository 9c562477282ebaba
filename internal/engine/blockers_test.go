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
	tests := map[string]struct {
		wait, text func(poll int) string
		maxRecords int // for 360 polls
	}{
		"same text":           {wait: constant, text: constant, maxRecords: 1},
		"counter":             {wait: constant, text: counter, maxRecords: 20},
		"counter in the name": {wait: counter, text: counter, maxRecords: 20},
		"flapping": {
			wait:       constant,
			text:       func(poll int) string { return counter(poll % 2) },
			maxRecords: 20,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var texts []string
				b := engine.NewBlockers(func(rec journal.Record) error {
					texts = append(texts, rec.Message)
					return nil
				})

				for poll := range 360 {
					b.Set(tt.wait(poll), tt.text(poll))
					time.Sleep(10 * time.Second)
				}
				time.Sleep(time.Minute) // until the last text is recorded
				b.Close()

				require.LessOrEqual(t, len(texts), tt.maxRecords)
				require.Equal(t, tt.text(359), texts[len(texts)-1])
			})
		})
	}
}

func TestBlockerFollowsNestedWaitsAfterAFailedWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var texts []string
		b := engine.NewBlockers(func(rec journal.Record) error {
			texts = append(texts, rec.Message)
			if len(texts) == 1 {
				return lifecycle.Unavailable
			}
			return nil
		})

		b.Set("drain", "db-0")
		time.Sleep(2 * time.Minute) // until the text is recorded, as in each wait below
		b.Set("API", "503")
		time.Sleep(2 * time.Minute)
		b.End("API")
		time.Sleep(2 * time.Minute)
		b.End("drain")
		time.Sleep(2 * time.Minute)
		b.Close()

		require.Equal(t, []string{"db-0", "db-0", "503", "db-0", ""}, texts, "the failed write is repeated")
	})
}
