package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/termtest"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/sitefile"
)

// screen is a terminal of 80 columns.
type screen struct {
	syncBuffer
	app atomic.Pointer[app] // set by the goroutine that runs the command
}

// interrupt has the effect of Ctrl-C. A real signal cannot enter a bubble.
func (s *screen) interrupt() { s.app.Load().pipeClosed <- struct{}{} }

func (s *screen) rows() []string { return termtest.Render(s.String(), defaultWidth) }

// text returns the screen's words, separated by single spaces.
func (s *screen) text() string { return strings.Join(strings.Fields(strings.Join(s.rows(), " ")), " ") }

// attach makes both outputs of a command go to the screen.
func (s *screen) attach(a *app) {
	size := func() (int, int) { return defaultWidth, defaultHeight }
	a.stdout, a.stderr = &console{w: s, size: size}, &console{w: s, size: size}
	a.isInteractive, a.canAsk = true, true
	s.app.Store(a)
}

// echo is a keyboard whose input appears on the screen when the program reads it.
type echo struct {
	typed  io.Reader
	screen *screen
}

func (e echo) Read(p []byte) (int, error) { return io.TeeReader(e.typed, e.screen).Read(p) }

// atTerminal runs a test on a kubeadm cluster whose jobs get predictable IDs, for golden screens.
func atTerminal(t *testing.T, test func(operator)) {
	onCluster(t, fakes.Layout{Kubeadm: true, Masters: 3, Workers: 3}, func(o operator) {
		o.site.NewID = func() string { return time.Now().UTC().Format("20060102t150405") + "-1a2b3c4d" }
		test(o)
	})
}

// start types a command and the answer to its prompt. The channel receives the exit code.
func (o operator) start(command, answer string) (*screen, <-chan int) {
	s := new(screen)
	exited := make(chan int, 1)
	fmt.Fprintln(s, "$ ncnctl "+command)
	withSite := func(a *app) {
		own := *o.site
		own.Actor = "alice"
		a.Actor = own.Actor
		a.site = &sitefile.Site{File: sitefile.File{Cluster: "lab"}, NCN: &own, Journal: own.Journal}
	}

	keyboard := echo{strings.NewReader(answer + "\n"), s}
	go func() {
		exited <- run(o.t.Context(), strings.Fields(command), keyboard, s, s, noEnv, s.attach, withSite)
	}()
	return s, exited
}

// watchScreen runs a command on a terminal, checks its exit code, and returns the final screen.
func (o operator) watchScreen(wantCode int, command, answer string) *screen {
	o.t.Helper()
	s, exited := o.start(command, answer)
	require.Equal(o.t, wantCode, <-exited, strings.Join(s.rows(), "\n"))
	return s
}

// requireGolden compares a screen with testdata/screens/NAME.txt. Every screen must fit 24 rows.
func requireGolden(t *testing.T, name string, s *screen) {
	t.Helper()
	got := strings.Join(s.rows(), "\n") + "\n"
	file := filepath.Join("testdata", "screens", name+".txt")
	if *update {
		require.NoError(t, os.WriteFile(file, []byte(got), 0o600))
	}

	want, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Equal(t, string(want), got, "to accept the change, run this test with -update")
	require.LessOrEqual(t, len(s.rows()), defaultHeight)
}

// blockDNSEvictions returns a node that runs a pod which cannot be evicted.
func (o operator) blockDNSEvictions() (node string) {
	o.Kubernetes().AddBudget(kube.PodDisruptionBudget{
		Meta: kube.Meta{Namespace: "kube-system", Name: "dns"}, MinAvailable: "2",
		Selector: &kube.Selector{MatchLabels: map[string]string{"k8s-app": "kube-dns"}},
	})
	return "worker1"
}

func (o operator) breakBMC(node string) {
	o.OnCall(func(c fakes.Call) error {
		if c.By.Target == node && c.Op == fakes.PowerSet {
			return lifecycle.Denied.Errorf("injected")
		}
		return nil
	}, nil)
}

func TestScreenOfAReboot(t *testing.T) {
	atTerminal(t, func(o operator) {
		requireGolden(o.t, "reboot", o.watchScreen(exitOK, "reboot worker1", "worker1"))
	})
}

func TestScreenOfABlockedDrain(t *testing.T) {
	const cause = "PodDisruptionBudget kube-system/dns"
	atTerminal(t, func(o operator) {
		node := o.blockDNSEvictions()

		s, exited := o.start("reboot "+node, node)
		time.Sleep(2*time.Minute + refreshInterval/2)
		requireGolden(o.t, "drain-waiting", s)
		require.Equal(o.t, 1, strings.Count(s.text(), cause))

		require.Equal(o.t, exitFailed, <-exited)
		requireGolden(o.t, "drain-timed-out", s)
		require.Equal(o.t, 1, strings.Count(s.text(), cause))

		s = o.watchScreen(exitOK, "show "+node, "")
		requireGolden(o.t, "show", s)
		require.Equal(o.t, 1, strings.Count(s.text(), cause))
	})
}

func TestScreenOfARebuild(t *testing.T) {
	atTerminal(t, func(o operator) {
		requireGolden(o.t, "rebuild-dry-run", o.watchScreen(exitOK, "rebuild worker2 --image debian/13 --dry-run", ""))

		s, exited := o.start("rebuild worker2 --image debian/13", "worker2")
		require.Equal(o.t, exitOK, <-exited)

		prompt, _, _ := strings.Cut(s.String(), "Rebuilding")
		s = new(screen)
		fmt.Fprint(s, prompt)
		requireGolden(o.t, "rebuild-prompt", s)
	})
}

func TestScreenOfAFailedUpgrade(t *testing.T) {
	atTerminal(t, func(o operator) {
		o.watchScreen(exitOK, "rebuild worker1", "worker1") // records the image to roll back to
		o.BreakBootImage("debian/14")

		s := o.watchScreen(exitFailed, "upgrade worker1 --image debian/14", "worker1")

		_, afterPrompt, _ := strings.Cut(s.String(), "Upgrading")
		s = new(screen)
		fmt.Fprint(s, "Upgrading"+afterPrompt)
		requireGolden(o.t, "upgrade-failed", s)

		time.Sleep(time.Hour) // the operator looks an hour later
		requireGolden(o.t, "nodes", o.watchScreen(exitOK, "nodes", ""))
		requireGolden(o.t, "jobs", o.watchScreen(exitOK, "jobs", ""))
	})
}

func TestScreenOfSeveralNodes(t *testing.T) {
	atTerminal(t, func(o operator) {
		o.breakBMC("worker2")

		s := o.watchScreen(exitPartial, "reboot --all --role worker --confirm lab:3", "")

		requireGolden(o.t, "reboot-several", s)
		require.Equal(o.t, 1, strings.Count(s.text(), "injected"))
	})
}

// A watch shows the same rows as the command that runs the job.
func TestWatchUsesTheSameDisplay(t *testing.T) {
	listRows := func(s *screen) (rows []string) {
		for _, row := range s.rows() {
			if strings.ContainsAny(row, "✓✗•") {
				rows = append(rows, row)
			}
		}
		return rows
	}

	for _, nodes := range []string{"worker1", "worker1 worker2"} {
		t.Run(nodes, func(t *testing.T) {
			atTerminal(t, func(o operator) {
				o.breakBMC("worker2")

				running, exited := o.start("reboot "+nodes, strings.ReplaceAll(nodes, " ", ","))
				time.Sleep(time.Second)
				watching, watchExited := o.start("show worker1 --watch", "")

				require.Equal(o.t, <-exited, <-watchExited)
				require.NotEmpty(o.t, listRows(running))
				require.Equal(o.t, listRows(running), listRows(watching))
			})
		})
	}
}

// A master leaves etcd after its installer has booted, but before the installer may erase anything.
func TestChecklistOfAMasterShowsTheInstallationAfterLeavingEtcd(t *testing.T) {
	atTerminal(t, func(o operator) {
		s := o.watchScreen(exitOK, "rebuild master2", "master2")

		before, after, hasLeft := strings.Cut(s.text(), "✓ Leave etcd")
		require.True(o.t, hasLeft)
		require.NotContains(o.t, before, "✓ Install")
		require.Contains(o.t, after, "✓ Install")
	})
}
