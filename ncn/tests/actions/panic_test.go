package actions_test

import (
	"context"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

type panicKube struct{ kube.API }

func (panicKube) Evict(context.Context, kube.PodRef, *time.Duration) error { panic("caller's Evict") }

type panicStore struct{ backup.Store }

func (panicStore) Put(context.Context, string, io.Reader) error { panic("caller's Put") }

// A panic in a function of the caller fails the run, and does not end the program.
func TestPanicInTheCallersCode(t *testing.T) {
	tests := map[string]func(*ncn.Site){
		"Evict": func(s *ncn.Site) { s.Kube = panicKube{s.Kube} },
		"Put":   func(s *ncn.Site) { s.Backups = panicStore{s.Backups} },
	}

	for what, change := range tests {
		rig.Subtest(t, what, fakes.Layout{Workers: 2}, func(t *testing.T, f *rig.Fixture) {
			change(f.Site)
			began := time.Now()

			err := ncn.Rebuild(t.Context(), f.Site.Host("ncn-w001"), ncn.Worker)

			require.ErrorContains(t, err, "panicked: caller's "+what)
			require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err), err.Error())
			require.Less(t, time.Since(began), 10*time.Minute, "the step ends at once")
			require.False(t, rig.KubeNode(t, f.Kubernetes(), "ncn-w001").Unschedulable)
		})
	}
}

func TestPanicInAnActionOrCheckKeepsTheCordon(t *testing.T) {
	explode := func(context.Context, ncn.Task) error { panic("bug") }
	tests := map[string]func(*program){
		"action": func(p *program) { p.addAction("a", ncn.Booted).Do = ncn.Func(explode) },
		"check":  func(p *program) { p.addCheck("c", ncn.Return).Run = explode },
	}

	for name, register := range tests {
		rig.Subtest(t, name, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
			p := newProgram(f)
			register(p)

			require.ErrorIs(t, ncn.Reboot(t.Context(), f.Site.Host(worker)), lifecycle.Internal)

			require.True(t, f.IsCordoned(worker))
		})
	}
}
