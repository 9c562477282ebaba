package ncn_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// Preview the rebuild of a worker, print its steps, and run it. With fakes in place of a cluster
// this is a unit test.
func ExampleRebuild() {
	ctx := context.Background()
	w := newFastCluster(fakes.Layout{Workers: 1})
	site := withShortWaits(w.Site())

	image, _ := w.Release().NextImages()
	spec := ncn.Spec{Op: ncn.OpRebuild, Hosts: []string{"ncn-w001"}, Role: ncn.Worker, Image: &image}
	preview, err := job.New(site.Journal, ncn.Kind(site)).Preview(ctx, spec)
	if err != nil {
		fmt.Println(err)
		return
	}
	for _, step := range preview.Job.Hosts[0].Steps {
		fmt.Println(step.ID)
	}
	err = ncn.Rebuild(ctx, site.Host("ncn-w001"), ncn.Worker, ncn.Image(image.Path, image.Version))
	fmt.Println("error:", err)
	fmt.Println("installations:", w.Machine("ncn-w001").Generation())
	// Output:
	// identify
	// wait-capacity
	// check-kured
	// check-etcd-pods
	// check-postgres
	// check-validate-before
	// check-cfs-idle
	// check-cfs-failed
	// bmc-check
	// join-command
	// nexus-images
	// cfs-disable-early
	// drain
	// check-dvs
	// check-iscsi-targets
	// check-iscsi-clients
	// safe-to-stop
	// taint
	// backup
	// bmc-recheck
	// permit
	// wipe
	// record-erased
	// boot-parameters
	// arm
	// boot-device
	// power-off
	// remove
	// cfs-disable
	// join-command-again
	// power-on
	// boot-script
	// boot
	// host-key
	// spend-permit
	// disarm
	// untaint
	// rejoin
	// restore
	// projection
	// configured
	// wait-healthy
	// check-static-pods
	// check-daemonsets
	// check-validate
	// check-healthy
	// uncordon
	// finish
	// settle-static-pods
	// settle-daemonsets
	// settle-workloads
	// settle-validate
	// settle-healthy
	// final-disarm
	// final-host-key
	// bmc-cleanup
	// cfs-enable
	// release
	// error: <nil>
	// installations: 2
}

// A request is data. A job service runs it, and refuses what the operation would ignore.
func ExampleKind() {
	ctx := context.Background()
	site := withShortWaits(newFastCluster(fakes.Layout{Workers: 3}).Site())
	jobs := job.New(site.Journal, ncn.Kind(site))

	spec := ncn.Spec{
		Op: ncn.OpBackup, Hosts: []string{"ncn-w001", "ncn-w002"}, Policy: rollout.Policy{MaxConcurrent: 2},
	}
	fmt.Println(jobs.Run(ctx, spec))
	spec = spec.WithConsent(map[string]ncn.Consent{"ncn-w002": {Unreachable: true}})
	fmt.Println(jobs.Run(ctx, spec))
	// Output:
	// <nil>
	// refused, nothing was changed: the operation backup does not use unreachable; leave it out
}

// A failed job is continued after the repair, in this process or another one.
func ExampleKind_continue() {
	ctx := context.Background()
	site := withShortWaits(newFastCluster(fakes.Layout{Workers: 1}).Site())
	fault := errors.New("the fan is broken")
	site.Actions = []ncn.Action{{
		Name: "burn-in", Phase: ncn.Booted, Applies: ncn.Always,
		Do: ncn.Func(func(context.Context, ncn.Task) error { return fault }),
	}}
	jobs := job.New(site.Journal, ncn.Kind(site))
	jobs.PollInterval = site.PollInterval

	spec := ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"ncn-w001"}}
	fmt.Println(lifecycle.StateOf(jobs.Run(ctx, spec, job.WithID("reboot-1"))))

	fault = nil
	fmt.Println(jobs.Continue(ctx, "reboot-1"))
	fmt.Println(lifecycle.StateOf(jobs.Drive(ctx, "reboot-1")))
	// Output:
	// failed
	// <nil>
	// done
}

// A single verb refuses with its reason before it changes anything.
func ExampleWipe() {
	ctx := context.Background()
	w := newFastCluster(fakes.Layout{Masters: 1})
	err := ncn.Wipe(ctx, withShortWaits(w.Site()).Host("ncn-m001"), ncn.Worker)
	fmt.Println(errors.Is(err, lifecycle.Precondition))
	fmt.Println(err)
	// Output:
	// true
	// ncn-m001: refused, nothing was changed: the node has the role master in the inventory, not worker: use that role, or another node
}

// A validation reports the failed tests. Failed suites are retried for the time that Spec.Validate
// sets.
func ExampleValidate() {
	ctx := context.Background()
	w := newFastCluster(fakes.Layout{Workers: 1})
	w.FailGossTest("ncn-w001", "bgp-neighbor")
	err := ncn.Validate(ctx, withShortWaits(w.Site()).Host("ncn-w001"),
		ncn.Spec{Validate: &ncn.ValidateArgs{Once: true}},
		ncn.WithReport(func(r *ncn.Report) {
			for _, test := range r.Failed() {
				fmt.Println(test.Title)
			}
		}))
	var v *ncn.ValidationError
	fmt.Println(errors.As(err, &v), errors.Is(err, lifecycle.Timeout))
	// Output:
	// ncn-upgrade-tests-worker: bgp-neighbor
	// true true
}

// PostRebuild installs the documentation and disarms the node.
func ExamplePostRebuild() {
	ctx := context.Background()
	w := newFastCluster(fakes.Layout{Storage: 2})
	dir, _ := os.MkdirTemp("", "docs")
	defer func() { _ = os.RemoveAll(dir) }()
	rpm := filepath.Join(dir, "docs-csm-latest.noarch.rpm")
	_ = os.WriteFile(rpm, fakes.BuildEmptyRPM("docs-csm", "1.5.12", "1", "noarch"), 0o600)

	err := ncn.PostRebuild(ctx, withShortWaits(w.Site()).Host("ncn-s001"), ncn.Spec{Docs: rpm})
	fmt.Println("error:", err)
	fmt.Println(w.Machine("ncn-s001").InstalledPackage("docs-csm"))
	// Output:
	// error: <nil>
	// docs-csm-1.5.12-1.noarch true
}

// An action becomes part of every operation that has its phase.
func ExampleAction() {
	site := withShortWaits(newFastCluster(fakes.Layout{Workers: 1}).Site())
	site.Actions = []ncn.Action{{
		Name: "end-jobs", Phase: ncn.BeforeOutage, Applies: ncn.Always,
		Do: ncn.Func(func(_ context.Context, t ncn.Task) error {
			fmt.Println("no jobs on", t.Node.Name)
			return nil
		}),
	}}
	fmt.Println(ncn.Rebuild(context.Background(), site.Host("ncn-w001"), ncn.Worker))
	// Output:
	// no jobs on ncn-w001
	// <nil>
}

// A node that fails a check stays cordoned, and the error names the blocker.
func ExampleCheck() {
	ctx := context.Background()
	site := withShortWaits(newFastCluster(fakes.Layout{Workers: 1}).Site())
	errMemory := errors.New("3 memory errors")
	site.Checks = []ncn.Check{{
		Name: "memory", Timeout: 10 * time.Millisecond,
		Run: func(context.Context, ncn.Task) error { return errMemory },
	}}
	err := ncn.Reboot(ctx, site.Host("ncn-w001"))
	fmt.Println(lifecycle.StateOf(err), strings.Contains(err.Error(), errMemory.Error()))
	node, _ := site.Kube.Node(ctx, "ncn-w001")
	fmt.Println("cordoned:", node.Unschedulable)
	// Output:
	// failed true
	// cordoned: true
}

// newFastCluster returns a cluster whose machines boot at once. Tests should use testing/synctest
// and real durations instead.
func newFastCluster(l fakes.Layout) *fakes.Cluster {
	l.POST, l.Boot, l.Erase, l.PowerDelay = time.Millisecond, time.Millisecond, time.Millisecond, time.Millisecond
	return fakes.New(l)
}

func withShortWaits(site *ncn.Site) *ncn.Site {
	site.SettleTime, site.PollInterval = time.Millisecond, time.Millisecond
	return site
}

// A node that has failed keeps its entry, and so holds back the outages of all other callers.
func ExampleSite_Outages() {
	ctx := context.Background()
	site := withShortWaits(newFastCluster(fakes.Layout{Workers: 2}).Site())
	site.Actions = []ncn.Action{{
		Name: "flash", Phase: ncn.Drained, Applies: ncn.OnRequest,
		Do: ncn.Func(func(context.Context, ncn.Task) error { return errors.New("half written") }),
	}}
	_ = ncn.Maintain(ctx, site.Host("ncn-w001"), ncn.WithAction("flash", nil))

	entries, _ := site.Outages(ctx)
	for _, e := range entries {
		fmt.Println(e.Node, e.State, "owes", e.Actions)
	}
	_, isHeldBack := errors.AsType[*ncn.OutageLimitError](ncn.Reboot(ctx, site.Host("ncn-w002")))
	fmt.Println("held back:", isHeldBack)

	fmt.Println("release:", ncn.Release(ctx, site.Host("ncn-w001"), ncn.Force("flashed by hand")))
	// Output:
	// ncn-w001 failed owes [flash]
	// held back: true
	// release: <nil>
}

// Reboot the nodes that need it, beside one that a person has cordoned. Call Run from a ticker.
func ExampleTimer() {
	w := newFastCluster(fakes.Layout{Masters: 1, Workers: 4})
	hosts := []string{"ncn-w001", "ncn-w002"}
	for _, host := range hosts {
		_ = w.Machine(host).PutFile("/run/reboot-required", fakes.File{Mode: 0o644})
	}
	w.Kubernetes().Cordon("ncn-w001", "ops")

	timer := ncn.Timer{
		Site: withShortWaits(w.Site()),
		Spec: ncn.Spec{
			Op: ncn.OpReboot, Hosts: hosts, Policy: rollout.Policy{MaxUnavailable: rollout.IntOrPercent{Count: 2}},
		},
		Retention: 90 * 24 * time.Hour,
	}
	result, err := timer.Run(context.Background())
	if err != nil && !errors.Is(err, lifecycle.Deferred) {
		fmt.Println("tell a person:", err)
	}
	for _, waiting := range result.Waiting {
		fmt.Println(waiting.Node, waiting.State)
	}
	// Output: ncn-w001 deferred
}
