package main

import (
	"context"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/sitefile"
)

// holdFirstCordon blocks the first change to a Node until release is called. held is closed once
// that change is waiting.
func holdFirstCordon(t *testing.T, cluster *fakes.Cluster) (held <-chan struct{}, release func()) {
	reached, released := make(chan struct{}), make(chan struct{})
	release = sync.OnceFunc(func() { close(released) })
	t.Cleanup(release)

	var once sync.Once
	cluster.OnCall(func(call fakes.Call) error {
		if call.Op == fakes.KubePatchNode {
			once.Do(func() { close(reached) })
			<-released
		}
		return nil
	}, nil)
	return reached, release
}

// A server that shares the journal must not take over a job that was stopped with Ctrl-C.
func TestCtrlCIsAPauseForAServerToo(t *testing.T) {
	level.SkipIfQuick(t, "waits for nodes in real time")

	l := startLab(t, lab.Config{Workers: 3})
	held, release := holdFirstCordon(t, l.Cluster())
	var stderr syncBuffer
	code := make(chan int, 1)
	go func() {
		args := []string{"--site", l.SiteFile(), "rebuild", "ncn-w001", "ncn-w002", "--confirm", "lab:2"}
		code <- run(t.Context(), args, strings.NewReader(""), io.Discard, &stderr, noEnv)
	}()
	select {
	case <-held:
	case <-code:
		require.Fail(t, "no node was cordoned", stderr.String())
	}

	sendInterrupt(t)
	stderr.waitForText(t, "Stopping at the next safe point")
	release()

	require.Equal(t, exitFailed, <-code, stderr.String())
	require.Contains(t, stderr.String(), " is paused")

	server := loadSite(t, l).Jobs()
	id, _, err := server.Locate(t.Context(), "ncn-w001")
	require.NoError(t, err)
	changes := len(l.Cluster().Calls())
	err = server.Execute(t.Context(), id) // as Serve does for each open job
	require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err), err)
	require.Len(t, l.Cluster().Calls(), changes)
	require.Equal(t, 1, l.Cluster().Machine("ncn-w001").Generation())

	got, _, text := runInLab(l, "continue", id, "--detach")
	require.Equal(t, exitOK, got, text)
	require.NoError(t, server.Execute(t.Context(), id))
	require.Equal(t, 2, l.Cluster().Machine("ncn-w002").Generation())
	require.Empty(t, l.Violations())
}

// hookedJournal calls functions around the writes of one process. The functions may be nil.
type hookedJournal struct {
	journal.Journal
	beforeSignal func(journal.Request) error
	afterRelease func(journal.Lease)
}

func (j *hookedJournal) Signal(ctx context.Context, run string, req journal.Request) error {
	if j.beforeSignal != nil {
		if err := j.beforeSignal(req); err != nil {
			return err
		}
	}
	return j.Journal.Signal(ctx, run, req)
}

func (j *hookedJournal) Release(ctx context.Context, lease journal.Lease) error {
	err := j.Journal.Release(ctx, lease)
	if j.afterRelease != nil {
		j.afterRelease(lease)
	}
	return err
}

// backgroundCommand is a command line that runs while the test continues. A closed pipe stands in
// for a signal, which cannot enter a bubble.
type backgroundCommand struct {
	journal   hookedJournal
	closePipe func()
	stderr    syncBuffer
	code      chan int
}

// start runs a command line, and returns when the command and the cluster are blocked.
func (c *backgroundCommand) start(o operator, command string) {
	c.code = make(chan int, 1)
	c.journal.Journal = o.Journal().Process("ncnctl")
	s := o.Site()
	s.Journal = &c.journal

	go func() {
		c.code <- run(o.t.Context(), strings.Fields(command), strings.NewReader(""), io.Discard, &c.stderr, noEnv,
			func(a *app) {
				a.site = &sitefile.Site{File: sitefile.File{Cluster: "lab"}, NCN: s}
				c.closePipe = func() { _, _ = brokenPipeNotifier{closedPipe{}, a.pipeClosed}.Write(nil) }
			})
	}()
	synctest.Wait()
}

type closedPipe struct{}

func (closedPipe) Write([]byte) (int, error) { return 0, syscall.EPIPE }

// requireStaysPaused checks that a server leaves the command's job alone for an hour, and finishes
// it after a continue.
func (o operator) requireStaysPaused(cmd *backgroundCommand) {
	require.Equal(o.t, exitFailed, <-cmd.code, &cmd.stderr)
	require.Contains(o.t, cmd.stderr.String(), " is paused")

	changes := len(o.Calls())
	o.serve()
	time.Sleep(time.Hour) // long enough for the server to run an unpaused job
	require.Len(o.t, o.Calls(), changes)
	require.Equal(o.t, 1, o.Machine("ncn-w001").Generation())

	id := o.newestJob().ID
	o.expect(exitOK, "continue "+id+" --detach")
	o.expect(exitOK, "show "+id+" --watch")
	require.Equal(o.t, 2, o.Machine("ncn-w001").Generation())
	require.Empty(o.t, o.Check())
}

const rebuildOne = "rebuild ncn-w001 --confirm ncn-w001"

func TestCtrlCIsAPauseBeforeTheLeaseIsReleased(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		var cmd backgroundCommand
		var wasReleasedEarly atomic.Bool
		cmd.journal.beforeSignal = func(journal.Request) error {
			time.Sleep(time.Second) // a slow journal
			return nil
		}
		soon := time.Now().Add(time.Minute).Format(time.RFC3339)
		cmd.start(o, rebuildOne+" --not-before "+soon) // a waiting job releases its lease at once
		cmd.journal.afterRelease = func(journal.Lease) {
			if !o.newestJob().Stopped {
				wasReleasedEarly.Store(true)
			}
		}

		cmd.closePipe()

		o.requireStaysPaused(&cmd)
		require.False(o.t, wasReleasedEarly.Load())
	})
}

func TestCtrlCIsAPauseBetweenSubmitAndExecute(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		var cmd backgroundCommand
		proceed := make(chan struct{})
		cmd.journal.afterRelease = func(journal.Lease) { <-proceed } // first called by Submit
		cmd.start(o, rebuildOne)

		cmd.closePipe()
		synctest.Wait()
		close(proceed)
		synctest.Wait()

		require.Empty(o.t, o.Calls())
		o.requireStaysPaused(&cmd)
	})
}

func TestCtrlCIsAPauseIfAServerWasQuicker(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		held, release := holdFirstCordon(o.t, o.Cluster)
		var cmd backgroundCommand
		cmd.journal.afterRelease = func(journal.Lease) { <-held } // first called by Submit
		cmd.start(o, rebuildOne)
		o.serve()
		<-held
		synctest.Wait()

		cmd.closePipe()
		time.Sleep(time.Minute) // let the command record the stop

		require.True(o.t, o.newestJob().Stopped)
		require.Empty(o.t, cmd.code, "the server is still in a step")
		release()
		o.requireStaysPaused(&cmd)
	})
}

func TestCtrlCIsAPauseOfAContinuedJob(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		held, release := holdFirstCordon(o.t, o.Cluster)
		var cmd backgroundCommand
		cmd.start(o, "continue "+o.detach(rebuildOne))
		<-held

		cmd.closePipe()
		synctest.Wait()
		release()

		o.requireStaysPaused(&cmd)
	})
}

func TestUnrecordedPauseIsNotCalledStopped(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		held, release := holdFirstCordon(o.t, o.Cluster)
		var cmd backgroundCommand
		cmd.journal.beforeSignal = func(req journal.Request) error {
			require.Equal(o.t, "stop", req.Action)
			return lifecycle.Unavailable.Errorf("the disk is full")
		}
		cmd.start(o, rebuildOne)
		<-held

		cmd.closePipe()
		synctest.Wait()
		release()

		require.Equal(o.t, exitFailed, <-cmd.code, &cmd.stderr)
		require.Regexp(o.t, "the pause could not be recorded: .*the disk is full", cmd.stderr.String())
		require.Contains(o.t, cmd.stderr.String(), "NOT known to be stopped")
		require.NotContains(o.t, cmd.stderr.String(), " is paused")
		require.Equal(o.t, 1, o.Machine("ncn-w001").Generation(), "this process has stopped anyway")
	})
}

func TestStoppedServerAndWatchPauseNothing(t *testing.T) {
	for _, command := range []string{"serve", "show ncn-w001 --watch"} {
		t.Run(command, func(t *testing.T) {
			onCSMCluster(t, fakes.CSM16, func(o operator) {
				id := o.detach(rebuildOne)
				var cmd backgroundCommand
				cmd.start(o, command)

				cmd.closePipe()
				<-cmd.code

				require.Equal(o.t, lifecycle.StateOpen, o.newestJob().State, command)
				require.NoError(o.t, o.newServer().Execute(o.t.Context(), id), command)
			})
		})
	}
}

func TestContinueRefusesAJobWhoseActionIsMissing(t *testing.T) {
	tests := map[string]func(t *testing.T, program *job.Service, id string){
		"paused": func(t *testing.T, program *job.Service, id string) {
			require.NoError(t, program.Pause(t.Context(), id, "lunch"))
		},
		"failed": func(t *testing.T, program *job.Service, id string) {
			require.ErrorIs(t, program.Execute(t.Context(), id), lifecycle.Internal)
		},
	}
	for name, haltJob := range tests {
		t.Run(name, func(t *testing.T) {
			onCSMCluster(t, fakes.CSM16, func(o operator) {
				ctx := o.t.Context()
				s := o.Site()
				s.Actions = []ncn.Action{{
					Name: "own-step", Phase: ncn.Drained, Applies: ncn.Always,
					Do: ncn.Func(func(context.Context, ncn.Task) error { return lifecycle.Internal }),
				}}
				program := job.New(s.Journal, ncn.Kind(s))
				spec := ncn.Spec{Op: ncn.OpRebuild, Hosts: []string{"ncn-w001"}, Role: ncn.Worker}
				id, err := program.Submit(ctx, spec)
				require.NoError(o.t, err)
				haltJob(o.t, program, id)
				before := o.newestJob()
				changes := len(o.Calls())

				for _, command := range []string{"continue ncn-w001", "continue " + id, "continue " + id + " --detach"} {
					_, stderr := o.expect(exitRefused, command)
					require.Contains(o.t, stderr, "is missing the action own-step")
					require.NotContains(o.t, stderr, "confirm")
				}

				require.Equal(o.t, before, o.newestJob())
				require.Len(o.t, o.Calls(), changes)
				stdout, _ := o.expect(exitOK, "show "+id)
				require.Equal(o.t, 1, strings.Count(stdout, "is missing the action own-step"), stdout)
			})
		})
	}
}

// A second Ctrl-C cancels the command's context.
func TestSecondCtrlCConfirmsTheStopUnlessAnotherProcessExecutes(t *testing.T) {
	pressCtrlCTwice := func(o operator, id string) error {
		jobs := job.New(o.site.Journal, ncn.Kind(o.site))
		require.NoError(o.t, jobs.Stop(o.t.Context(), id, "interrupted"))
		ctx, cancel := context.WithCancel(o.t.Context())
		cancel()

		began := time.Now()
		err := new(app).confirmStop(ctx, jobs, id, nil)
		require.Less(o.t, time.Since(began), 5*time.Second)
		return err
	}

	t.Run("no server", func(t *testing.T) {
		onCSMCluster(t, fakes.CSM16, func(o operator) {
			id := o.detach(rebuildOne)

			require.NotErrorAs(o.t, pressCtrlCTwice(o, id), new(*unconfirmedStopError))
		})
	})

	t.Run("server", func(t *testing.T) {
		onCSMCluster(t, fakes.CSM16, func(o operator) {
			id := o.detach(rebuildOne)
			held, release := holdFirstCordon(o.t, o.Cluster)
			defer release()
			o.serve()
			<-held

			require.ErrorAs(o.t, pressCtrlCTwice(o, id), new(*unconfirmedStopError))
		})
	})
}

func TestCtrlCFinishesAnErasedMaster(t *testing.T) {
	for hosts, code := range map[string]int{"ncn-m002": exitFailed, "ncn-m002,ncn-m003": exitPartial} {
		t.Run(hosts, func(t *testing.T) {
			onCSMCluster(t, fakes.CSM16, func(o operator) {
				var cmd backgroundCommand
				var once sync.Once
				o.OnCall(func(call fakes.Call) error {
					if call.Name == "ncn.wipe-start" {
						once.Do(cmd.closePipe)
					}
					return nil
				}, nil)

				cmd.start(o, "rebuild "+strings.ReplaceAll(hosts, ",", " ")+" --confirm "+hosts)

				require.Equal(o.t, code, <-cmd.code, &cmd.stderr)
				require.Equal(o.t, job.HostDone, o.newestJob().Hosts[0].State, &cmd.stderr)
				require.NotContains(o.t, cmd.stderr.String(), "  ncnctl rebuild")
				require.Equal(o.t, 2, o.Machine("ncn-m002").Generation())
				require.Equal(o.t, 1, o.Machine("ncn-m003").Generation())
				require.Empty(o.t, o.Check())
			})
		})
	}
}
