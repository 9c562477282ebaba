package ncn_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// tableWorld is a cluster for the tests of the table of checks.
type tableWorld struct {
	*fakes.Cluster
	t      *testing.T
	site   *ncn.Site
	hasCSM bool
	spec   ncn.Spec // further fields of each request that uses them
}

func smallestCSM() fakes.Layout { return fakes.Layout{Masters: 3, Workers: 3, Storage: 3} }
func plainLayout() fakes.Layout { return fakes.Layout{Kubeadm: true, Masters: 3, Workers: 3} }

func layoutWith(node string) fakes.Layout {
	if strings.HasPrefix(node, "ncn-") {
		return smallestCSM()
	}
	return plainLayout()
}

func playTable(t *testing.T, name string, layout fakes.Layout, scene func(*testing.T, *tableWorld)) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			c := fakes.NewCluster(t, layout)
			w := &tableWorld{Cluster: c, t: t, site: c.Site(), hasCSM: !layout.Kubeadm}
			w.site.PollInterval = time.Minute
			w.site.Timeouts.Validation = 3 * time.Minute
			scene(t, w)
		})
	})
}

func (w *tableWorld) jobs() *job.Service { return job.New(w.site.Journal, ncn.Kind(w.site)) }

func (w *tableWorld) roleOf(name string) lifecycle.Role {
	node, err := w.Node(w.t.Context(), name)
	require.NoError(w.t, err)
	return node.Role
}

func (w *tableWorld) newSpec(op ncn.Op, hosts ...string) ncn.Spec {
	spec := w.spec
	spec.Op, spec.Hosts, spec.Role = op, hosts, ncn.AnyRole
	if spec.Image != nil || op != ncn.OpUpgrade && op != ncn.OpSetBootParameters {
		return spec
	}
	image, ofStorage := w.Release().NextImages()
	switch isStorage := w.roleOf(hosts[0]) == ncn.Storage; {
	case !w.hasCSM:
		spec.Image = &ncn.ImageRef{Path: "debian", Version: "13"}
	case isStorage && op == ncn.OpUpgrade:
		spec.StorageImage = &ofStorage
	case isStorage:
		spec.Image = &ofStorage
	default:
		spec.Image = &image
	}
	return spec
}

func (w *tableWorld) run(op ncn.Op, hosts ...string) error {
	return w.jobs().Run(w.t.Context(), w.newSpec(op, hosts...))
}

func (w *tableWorld) runAll(node string, ops ...ncn.Op) {
	w.t.Helper()
	for _, op := range ops {
		require.NoError(w.t, w.run(op, node), op)
		if op == ncn.OpPowerOn || op == ncn.OpPowerCycle { // neither waits for the boot
			time.Sleep(15 * time.Minute)
		}
	}
}

// flowOf returns the verbs of the specification's rebuild.
func (w *tableWorld) flowOf(node string) []ncn.Op {
	middle := []ncn.Op{
		ncn.OpBackup,
		ncn.OpWipe,
		ncn.OpSetBootParameters,
		ncn.OpReboot,
		ncn.OpRestore,
		ncn.OpPostRebuild,
	}
	if w.roleOf(node) == ncn.Storage {
		return append(middle, ncn.OpValidate)
	}
	return slices.Concat([]ncn.Op{ncn.OpPrepareEtcd, ncn.OpPreRebuild, ncn.OpDrain}, middle,
		[]ncn.Op{ncn.OpPostRebuildKube, ncn.OpValidate})
}

// prepareFor brings nodes into the state in which an operation has work to do. Of the nodes, only
// the first leaves its service.
func (w *tableWorld) prepareFor(op ncn.Op, nodes ...string) {
	w.t.Helper()
	switch first := nodes[0]; {
	case op == ncn.OpRollback:
		if !w.hasCSM { // the first system does not name its image
			require.NoError(w.t, w.run(ncn.OpRebuild, nodes...))
		}
		require.NoError(w.t, w.run(ncn.OpUpgrade, nodes...))
	case w.roleOf(first) == ncn.Storage:
	case op == ncn.OpWipe && w.hasCSM:
		w.runAll(first, ncn.OpPrepareEtcd, ncn.OpDrain)
	case op == ncn.OpPowerOff, op == ncn.OpPowerCycle, op == ncn.OpUncordon:
		w.runAll(first, ncn.OpDrain)
	}
}

// after calls change once, when a step has ended.
func (w *tableWorld) after(step string, change func()) {
	once := sync.OnceFunc(change)
	w.site.Observer = func(e lifecycle.Event) {
		if e.Type == lifecycle.EventResult && e.Step == step {
			once()
		}
	}
}

func (w *tableWorld) isCordoned(name string) bool {
	node, _ := w.Kubernetes().Node(name)
	return node.Unschedulable
}

// setPodsReady changes the pods whose names contain a text. The node "" stands for all nodes.
func (w *tableWorld) setPodsReady(name, node, status string) {
	for _, pod := range w.Kubernetes().Pods() {
		if strings.Contains(pod.Name, name) && (node == "" || pod.Node == node) {
			w.Kubernetes().ChangePod(pod.Ref(), func(p *kube.Pod) {
				p.Conditions = []kube.Condition{{Type: "Ready", Status: status}}
			})
		}
	}
}

// addEtcdOnDistinctNodes follows cray-etcd, charts/cray-etcd-base/values.yaml.
func (w *tableWorld) addEtcdOnDistinctNodes() {
	w.Kubernetes().AddWorkload(memkube.Workload{
		Kind: "StatefulSet", Namespace: "services", Name: "cray-power-control-bitnami-etcd",
		Replicas: 3, AntiAffinity: true, On: []string{"ncn-w001", "ncn-w002", "ncn-w003"},
		Annotations: map[string]string{"kubectl.kubernetes.io/default-container": "etcd"},
	})
}

func requireFailedCheck(t *testing.T, err error, name string) *ncn.CheckError {
	t.Helper()
	var failed *ncn.CheckError
	require.ErrorAs(t, err, &failed)
	require.Equal(t, name, failed.Check, "%v", err)
	require.Equal(t, failed.Waivable, strings.Contains(err.Error(), "(waiver: "+name+")"), "%v", err)
	return failed
}

// requirePinned compares the part of a file between two marks, which may be empty.
func requirePinned(t *testing.T, file, begin, end, want string) {
	t.Helper()
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	head, rest, hasMark := strings.Cut(string(text), begin)
	require.True(t, hasMark)
	at := strings.LastIndex(rest, end)
	if *update {
		require.NoError(t, os.WriteFile(file, []byte(head+begin+want+rest[at:]), 0o600))
		return
	}
	require.Equal(t, want, rest[:at], "if the change is intended, run this test with -update")
}

// matrixCell is a check in a real plan.
type matrixCell struct {
	Name   string
	Before ncn.Moment
	op     ncn.Op
	role   lifecycle.Role
	site   string
}

func planMatrix(t *testing.T) (cells []matrixCell) {
	for _, node := range []string{"ncn-m002", "ncn-w002", "ncn-s002", "master2", "worker2"} {
		for _, op := range ncn.Ops() {
			if len(op.Moments()) == 0 {
				continue
			}
			playTable(t, node+"/"+string(op), layoutWith(node), func(t *testing.T, w *tableWorld) {
				w.prepareFor(op, node)
				if op == ncn.OpReboot {
					w.requireReboot()
				}
				plans, err := w.site.Plan(t.Context(), w.newSpec(op, node))
				if err != nil { // the pinned file shows which operations the node has
					return
				}
				var facts struct{ PlatformChecks []matrixCell }
				require.NoError(t, json.Unmarshal(plans[0].Facts, &facts))
				for _, c := range facts.PlatformChecks {
					c.op, c.role, c.site = op, w.roleOf(node), map[bool]string{true: "CSM", false: "plain"}[w.hasCSM]
					cells = append(cells, c)
				}
			})
		}
	}
	return cells
}

// requireReboot gives the requests a condition that always holds.
func (w *tableWorld) requireReboot() {
	w.site.Conditions = []ncn.Condition{{Name: "always", Script: "true"}}
	w.HandleCommand(
		"condition.always",
		func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error { return nil },
	)
	w.spec.If = "always"
}

// distinctOf returns the values of a field, in the order of their first cells.
func distinctOf(cells []matrixCell, field func(matrixCell) string) (values []string) {
	for _, c := range cells {
		if v := field(c); v != "" && !slices.Contains(values, v) {
			values = append(values, v)
		}
	}
	return values
}

func cellsWith(cells []matrixCell, keep func(matrixCell) bool) []matrixCell {
	return slices.DeleteFunc(slices.Clone(cells), func(c matrixCell) bool { return !keep(c) })
}

// The matrix and its short form come from the same plans.
func TestMatrixOfChecksIsPinnedAndDocumented(t *testing.T) {
	cells := planMatrix(t)
	moments := ncn.OpRebuild.Moments()
	planOf := func(c matrixCell) string { return fmt.Sprintf("%s %s %s", c.site, c.role, c.op) }
	nameOf := func(c matrixCell) string { return c.Name }
	var long, short strings.Builder
	for _, plan := range distinctOf(cells, planOf) {
		fmt.Fprintln(&long, plan)
		for _, moment := range moments {
			names := distinctOf(
				cellsWith(cells, func(c matrixCell) bool { return planOf(c) == plan && c.Before == moment }),
				nameOf,
			)
			if slices.Sort(names); len(names) > 0 {
				fmt.Fprintf(&long, "\t%s: %s\n", moment, strings.Join(names, " "))
			}
		}
	}
	requirePinned(t, "testdata/checks.txt", "", "", long.String())

	table := fakes.New(smallestCSM()).Site().CheckTable()
	slices.SortStableFunc(
		cells,
		func(a, b matrixCell) int { return slices.Index(moments, a.Before) - slices.Index(moments, b.Before) },
	)
	short.WriteString("| Check | Before | Roles | Sites | Waiver | Only for |\n|---|---|---|---|---|---|\n")
	for _, name := range distinctOf(cells, nameOf) {
		check := table[slices.IndexFunc(table, func(c ncn.Check) bool { return c.Name == name })]
		own := cellsWith(cells, func(c matrixCell) bool { return c.Name == name })
		list := func(field func(matrixCell) string) string { return strings.Join(distinctOf(own, field), ", ") }
		limit := ""
		if len(check.Ops) > 0 {
			limit = strings.ReplaceAll(
				strings.Trim(fmt.Sprint(check.Ops), "[]"),
				" ",
				", ",
			) + ": " + check.OpsReason + " "
		}
		fmt.Fprintf(&short, "| `%s` | %s | %s | %s | %s | %s|\n", name,
			list(func(c matrixCell) string { return string(c.Before) }),
			list(func(c matrixCell) string { return string(c.role) }),
			list(func(c matrixCell) string { return c.site }), check.Waiver, limit)
	}
	requirePinned(t, "../docs/actions.md", "<!-- checks -->\n", "<!-- end of checks -->", short.String())
}

func TestSmallestClusterPassesEveryOperation(t *testing.T) {
	if testing.Short() {
		t.Skip("has many installations")
	}
	passesAll := func(w *tableWorld, node string) {
		w.runAll(node, ncn.OpReboot, ncn.OpMaintain, ncn.OpValidate, ncn.OpBackup, ncn.OpDisarm)
		w.runAll(node, ncn.OpRebuild, ncn.OpUpgrade, ncn.OpRollback)
		w.prepareFor(ncn.OpPowerOff, node)
		w.runAll(node, ncn.OpPowerCycle, ncn.OpPowerOff, ncn.OpPowerOn)
		if w.roleOf(node) != ncn.Storage {
			w.runAll(node, ncn.OpUncordon)
		}
	}
	for _, release := range []fakes.Release{fakes.CSM16, fakes.CSM17} {
		for _, node := range []string{"ncn-w002", "ncn-m002", "ncn-s002"} {
			layout := smallestCSM()
			layout.Release = release
			playTable(t, string(release)+"/"+node, layout, func(_ *testing.T, w *tableWorld) {
				w.site.PollInterval = 0
				w.addEtcdOnDistinctNodes()
				w.Kubernetes().AddWorkload(memkube.Workload{
					Kind:         "Deployment",
					Namespace:    "istio-system",
					Name:         "istio-ingressgateway",
					Replicas:     3,
					AntiAffinity: true,
				})
				w.EnableISCSIProjection("ncn-w001", "ncn-w002", "ncn-w003")
				w.runAll("ncn-m001", ncn.OpPostUpgrade)
				w.runAll("ncn-s001", ncn.OpPostUpgrade)
				passesAll(w, node)
				w.runAll(node, w.flowOf(node)...)
			})
		}
	}
	playTable(t, "plain", fakes.Layout{Kubeadm: true, Masters: 1, Workers: 2}, func(t *testing.T, w *tableWorld) {
		passesAll(w, "worker2")
		w.runAll("master1", ncn.OpReboot, ncn.OpMaintain, ncn.OpValidate, ncn.OpBackup, ncn.OpDrain, ncn.OpUncordon)
		require.ErrorIs(t, w.run(ncn.OpRebuild, "master1"), lifecycle.Precondition)
	})
}

func TestOnlyEntriesThatSaySoCanBeWaived(t *testing.T) {
	playTable(t, "names", smallestCSM(), func(t *testing.T, w *tableWorld) {
		pass := func(context.Context, ncn.Task) error { return nil }
		w.site.Checks = []ncn.Check{{Name: "own", Run: pass}, {Name: "strict", Waiver: ncn.Mandatory, Run: pass}}
		w.site.Platform.Checks = append(w.site.Platform.Checks, ncn.Check{Name: "vendor", Run: pass})
		require.Equal(t, strings.Fields(`ceph-health cfs-failed cfs-idle condition configured daemonsets docs
			docs-package dvs dvs-removal hooks image-cleanup image-release image-role iscsi-clients iscsi-targets
			kubernetes-release kured nexus-images own postgres projection
			release-upgrade static-pods storage-release validate validate-before worker-prechecks workloads`),
			w.site.Waivable())
		for _, name := range []string{"strict", "vendor", "healthy", "etcd-pods", "keep-osds", "first-master"} {
			err := ncn.Rebuild(t.Context(), w.site.Host("ncn-m002"), ncn.Master, ncn.Waive(name, "in a hurry"))
			require.ErrorIs(t, err, lifecycle.Invalid, name)
		}
		require.Empty(t, w.Calls())
	})
	for _, rule := range []ncn.WaiverRule{ncn.Waivable, ncn.Mandatory} {
		playTable(t, "owed and "+string(rule), plainLayout(), func(t *testing.T, w *tableWorld) {
			w.site.Actions = []ncn.Action{{
				Name: "flash", Phase: ncn.Drained, Applies: ncn.Always, Waiver: rule,
				Do: ncn.Func(func(context.Context, ncn.Task) error { return errors.New("no") }),
			}}
			failure := w.run(ncn.OpMaintain, "worker1")
			require.Equal(t, rule == ncn.Waivable, strings.Contains(failure.Error(), "(waiver: flash)"))
			w.site.Actions = nil
			_ = ncn.Uncordon(t.Context(), w.site.Host("worker1"), ncn.Waive("flash", "another program"))
			require.Equal(t, rule == ncn.Mandatory, w.isCordoned("worker1"))
		})
	}
}

func TestPlatformGivesAReasonForItsOperations(t *testing.T) {
	site := &ncn.Site{
		Platform: ncn.Platform{Checks: []ncn.Check{{Name: "a", Script: "true", Ops: []ncn.Op{ncn.OpReboot}}}},
	}
	require.ErrorIs(t, site.Check(), lifecycle.Invalid)
	site.Platform.Checks[0].OpsReason = "only a reboot needs it"
	require.NoError(t, site.Check())
}

// A new operation must not take a worker away from its clients unchecked.
func TestEveryShutdownAsksThePlatformsChecks(t *testing.T) {
	for _, op := range ncn.Ops() {
		if !slices.Contains(op.Moments(), ncn.Shutdown) {
			continue
		}
		playTable(t, string(op), smallestCSM(), func(t *testing.T, w *tableWorld) {
			w.prepareFor(op, "ncn-w002")
			w.EnableISCSIProjection("ncn-w001", "ncn-w002", "ncn-w003")
			w.stopMultipath()
			requireFailedCheck(t, w.run(op, "ncn-w002"), "iscsi-clients")
		})
	}
}
