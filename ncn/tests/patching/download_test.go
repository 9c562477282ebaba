package patching_test

import (
	"context"
	"fmt"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// downloadedAhead returns the hosts that have downloaded outside a run.
func (p *patchRun) downloadedAhead() (hosts []string) {
	for _, call := range p.Calls() {
		if call.Name == "action.patch.download" && call.By.Run == "" {
			hosts = append(hosts, call.Host)
		}
	}
	return hosts
}

func TestDownloadAhead(t *testing.T) {
	onFourHosts(t, "begins after the first success", func(t *testing.T, p *patchRun) {
		require.NoError(t, p.run())

		require.Equal(t, []string{"host3", "host4"}, p.downloadedAhead())
	})
	onFourHosts(t, "a current host has not passed the checks for a disruption", func(t *testing.T, p *patchRun) {
		p.Machine("host1").SetUpdates(fakes.Updates{})

		require.NoError(t, p.run())

		require.Equal(t, []string{"host4"}, p.downloadedAhead())
	})
	onFourHosts(t, "planning does not compete with a slow download", func(t *testing.T, p *patchRun) {
		var isLocked atomic.Bool // like zypper, which has one lock for everything
		p.handle("action.patch.download", func(m *fakes.Machine, _ io.Writer) error {
			if m.Name() == "host3" {
				isLocked.Store(true)
				defer isLocked.Store(false)
				time.Sleep(30 * time.Minute)
			}
			return nil
		})
		p.OnCall(func(call fakes.Call) error {
			assert.False(t, call.Name == "action.patch.list" && call.Host == "host3" && isLocked.Load())
			return nil
		}, nil)
		var blocker atomic.Value
		time.AfterFunc(20*time.Minute, func() { blocker.Store(p.status().Hosts[2].Blocker) })

		require.NoError(t, p.run())

		require.Contains(t, blocker.Load(), "download")
	})
}

// Two hosts run at once. host1 is quick, so host3 starts early and host4 and host5 download ahead.
// While host2 is still running, host4 is skipped, which makes host6 one of the next two.
func TestNoDownloadBeginsOnceStartsAreForbidden(t *testing.T) {
	const fifthMinute = 5 * time.Minute
	atFifthMinute := func(request func(*job.Service, context.Context, string, string) error) func(*patchRun) {
		return func(p *patchRun) {
			time.AfterFunc(fifthMinute, func() { assert.NoError(p.T, request(p.Jobs(), p.T.Context(), jobID, "test")) })
		}
	}
	tests := map[string]func(*patchRun){
		"pause":        atFifthMinute((*job.Service).Pause),
		"cancellation": atFifthMinute((*job.Service).Cancel),
		"deadline":     func(p *patchRun) { p.spec.Policy.NotAfter = time.Now().Add(fifthMinute) },
		"window": func(p *patchRun) {
			now := time.Now().UTC()
			p.spec.Policy.Windows = []rollout.Window{
				{Start: now.Format("15:04"), End: now.Add(fifthMinute).Format("15:04")},
			}
		},
		"halt": func(p *patchRun) {
			p.addCheck(ncn.Return)
			p.broken = "host3"
		},
	}
	hosts := []string{"host1", "host2", "host3", "host4", "host5", "host6"}
	for name, forbid := range tests {
		withBuiltIn(t, name, fakes.Layout{Standalone: 6}, hosts, func(t *testing.T, p *patchRun) {
			p.spec.Policy.MaxConcurrent, p.Site.Limits.MaxUnavailable = 2, 2
			p.Machine("host2").SetUpdates(fakes.Updates{Pending: []string{"openssl"}, Install: 30 * time.Minute})
			p.Machine("host3").SetUpdates(fakes.Updates{Pending: []string{"openssl"}, Install: 10 * time.Minute})
			forbid(p)
			time.AfterFunc(20*time.Minute, func() { _ = p.Jobs().Skip(t.Context(), jobID, "host4", "test") })
			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			defer cancel()

			err := p.Jobs().Run(ctx, p.spec, job.WithID(jobID))

			require.Error(t, err)
			require.NotErrorIs(t, err, lifecycle.Invalid)
			require.ElementsMatch(t, []string{"host4", "host5"}, p.downloadedAhead())
		})
	}
}

// Ansible's side is a model: a play with "serial: 5", whose batches wait for their slowest host and
// have 4 s of overhead. Two of five hosts reboot.
func TestPatchRunKeepsUpWithAnsible(t *testing.T) {
	const (
		refresh, download, install, boot = 3 * time.Second, 40 * time.Second, 50 * time.Second, 100 * time.Second
		hosts, width                     = 30, 5
		batch                            = download + install + boot + 4*time.Second
	)
	layout := fakes.Layout{ // a disk boot takes an eighth of Boot
		Standalone: hosts, NoBMC: true, PowerDelay: 3 * time.Second, POST: boot - 33*time.Second, Boot: 4 * time.Minute,
	}
	var names []string
	for i := range hosts {
		names = append(names, fmt.Sprint("host", i+1))
	}
	withBuiltIn(t, "five at once", layout, names, func(t *testing.T, p *patchRun) {
		for i, name := range names {
			p.Machine(name).SetUpdates(fakes.Updates{
				Pending: []string{"openssl"}, NeedsReboot: i%5 < 2,
				Refresh: refresh, Download: download - refresh, Install: install,
			})
		}
		p.spec.Policy.MaxConcurrent, p.Site.Limits.MaxUnavailable = width, width
		p.Wait(time.Hour)
		began := time.Now()

		require.NoError(t, p.run())

		var outage time.Duration
		for _, call := range p.Calls() {
			switch call.Name {
			case "action.leave":
				outage -= call.Time.Sub(began)
			case "action.join":
				outage += call.Time.Sub(began)
			}
		}
		require.LessOrEqual(t, time.Since(began), batch*hosts/width, "from the start of the job to its end")
		require.LessOrEqual(t, outage/hosts, batch, "a host's mean time out of service")
	})
}
