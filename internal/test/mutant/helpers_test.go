//go:build mutant

package mutant_test

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

func newAction(name string, do ncn.Func) ncn.Action {
	return ncn.Action{Name: name, Phase: ncn.Drained, Applies: ncn.Always, Do: do}
}

func failAlways(context.Context, ncn.Task) error { return lifecycle.Denied.Errorf("no") }

func rebuildSpec() ncn.Spec {
	return ncn.Spec{Op: ncn.OpRebuild, Hosts: []string{node}, Role: ncn.Worker}
}

// newJobs returns the service of a controller that sees the journal as j.
func newJobs(site *ncn.Site, j journal.Journal) *job.Service {
	site.Journal = j
	return job.New(j, ncn.Kind(site))
}

func continueJob(ctx context.Context, jobs *job.Service, id string) error {
	if err := jobs.Continue(ctx, id); err != nil {
		return err
	}
	return jobs.Execute(ctx, id)
}

// addFourthDisk adds /dev/sdd to the node. Without a signature, the disk is blank.
func addFourthDisk(cluster *fakes.Cluster, signature, label string) {
	cluster.Machine(node).ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
		return append(disks, &blockdev.Device{
			Name: "/dev/sdd", Type: "disk", Size: 1 << 40, Tran: "sas", WWN: "0x9000c500a1b2c3d4",
			Signature: signature, Label: label,
		})
	})
}

// addSingleReplicaPod adds a StatefulSet of one pod, on the node, and returns the pod.
func addSingleReplicaPod(cluster *fakes.Cluster) kube.Pod {
	cluster.Kubernetes().AddWorkload(memkube.Workload{
		Kind: "StatefulSet", Namespace: "services", Name: "db", Replicas: 1, On: []string{node},
	})

	for _, p := range cluster.Kubernetes().Pods() {
		if p.Name == "db-0" {
			return p
		}
	}
	return kube.Pod{}
}

// runPlainRebuild rebuilds the node. It ignores the error, because only the violations matter.
func runPlainRebuild(t *testing.T, cluster *fakes.Cluster) {
	_ = ncn.Rebuild(t.Context(), cluster.Site().Host(node), ncn.Worker, ncn.Image("ncn-images/k8s", "0.1.110"))
}

// onIntent calls f once the journal has recorded that the step is about to begin.
func onIntent(cluster *fakes.Cluster, step string, f func()) {
	cluster.Journal().OnAppend(func(before bool, _ journal.Lease, r journal.Record) error {
		if !before && r.Type == journal.RecordIntent && r.Step == step {
			f()
		}
		return nil
	})
}

// killRebuildAfter starts a rebuild, and kills its controller once the selected call has had its
// effect.
func killRebuildAfter(t *testing.T, cluster *fakes.Cluster, isLastCall func(fakes.Call) bool) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	first := cluster.Journal().Process("first")
	cluster.OnCall(nil, func(c fakes.Call) error {
		if isLastCall(c) {
			first.Kill()
			cancel()
			return errors.New("killed")
		}
		return nil
	})

	require.Error(t, newJobs(cluster.Site(), first).Run(ctx, rebuildSpec(), job.WithID(jobID)))
	cluster.OnCall(nil, nil)
}

// resumeRebuild resumes the job of killRebuildAfter in a second controller.
func resumeRebuild(t *testing.T, cluster *fakes.Cluster) {
	_ = newJobs(cluster.Site(), cluster.Journal().Process("second")).Execute(t.Context(), jobID)
}
