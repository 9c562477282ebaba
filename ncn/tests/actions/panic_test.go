package actions_test

import (
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

type panicKube struct{ kube.API }

func (panicKube) Evict(context.Context, kube.PodRef, *time.Duration) error { panic("caller's Evict") }

type panicStore struct{ backup.Store }

func (panicStore) Put(context.Context, string, io.Reader) error { panic("caller's Put") }

// A panic in a function of the caller fails the run, and does not end the program.
func TestPanicInTheCallersCode(t *testing.T) {
	for what, change := range map[string]func(*ncn.Site){
		"Evict": func(s *ncn.Site) { s.Kube = panicKube{s.Kube} },
		"Put":   func(s *ncn.Site) { s.Backups = panicStore{s.Backups} },
	} {
		synctest.Test(t, func(t *testing.T) {
			cluster := fakes.NewCluster(t, fakes.Layout{Workers: 2})
			site := cluster.Site()
			change(site)
			began := time.Now()
			err := ncn.Rebuild(t.Context(), site.Host("ncn-w001"), ncn.Worker)
			require.ErrorContains(t, err, "panicked: caller's "+what)
			require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err), err.Error())
			require.Less(t, time.Since(began), 10*time.Minute, "the step ends at once")
			n, err := cluster.Kube().Node(t.Context(), "ncn-w001")
			require.NoError(t, err)
			require.False(t, n.Unschedulable)
		})
	}
}
