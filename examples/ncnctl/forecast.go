package main

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// printForecast prints what a request does to each node, and which data is lost.
func printForecast(w io.Writer, s *ncn.Site, spec ncn.Spec, f *ncn.Forecast) {
	printSanitizedLine(w, "%s: %s", spec.Op, spec.Op.Summary())
	for _, n := range f.Nodes {
		printSanitizedLine(w, "%s (%s)", n.Node, joinNonEmpty(", ", string(n.Role), n.XName, n.Kubelet))
		if n.Idle && spec.Op == ncn.OpRollback && n.Err == nil {
			printSanitizedLine(w, "  Was not reached by the change that is rolled back, and is left alone.")
			continue
		}
		printFieldIfSet(w, "  Runs", n.RunningImage)
		printFieldIfSet(w, "  Boots", n.NextImage)
		if n.UpToDate {
			printSanitizedLine(w, "  Runs that image already, and is only validated.")
		}
		if n.Idle {
			printSanitizedLine(w, "  Needs nothing, and is left alone.")
		}
		isDrained := spec.Drain == nil || spec.Drain.Default.Action != kube.Skip
		if n.PodsCannotMove && isDrained {
			printSanitizedLine(w, "  WARNING: no pod can move, unless it tolerates another node's taints. "+
				"Evicted pods wait for %s; --no-drain leaves them in place.", n.Node)
		}
		printFieldIfSet(w, "  Actions", strings.Join(n.Actions, ", "))
		printFieldIfSet(w, "  Checks", strings.Join(n.Checks, ", "))
		printDisks(w, "Erased at once, with all data", n.Erases)
		printDisksAtBoot(w, s, n)
		if len(n.OSDs) > 0 {
			printSanitizedLine(w, "  Destroyed: the OSDs %v", n.OSDs)
		}
		printFieldIfSet(w, "  Gets the files of", n.Backup)
		warnOfUnreachableNode(w, s, n)
		if n.Armed && !spec.Op.Erases() {
			printSanitizedLine(w, "  WARNING: %s is armed: its next boot erases its disks, unless it is disarmed.",
				n.Node)
		}
		printFieldIfSet(w, "  Would be refused", n.Refused)
	}
	printFieldIfSet(w, "Actions, once for the job", strings.Join(f.Actions, ", "))
	if slices.ContainsFunc(f.Nodes, func(n ncn.NodeForecast) bool { return n.Drains }) {
		printEvictionPolicy(w, spec.Drain)
	}
	if spec.Force != "" && spec.Op == ncn.OpPowerOn {
		printSanitizedLine(w, "WARNING: if a system disk is missing, this boot may install the system onto OSDs.")
	} else if spec.Force != "" {
		printSanitizedLine(w,
			"WARNING: --force skips the gates. Pods end uncleanly, and etcd or Ceph may lose its quorum.")
	}
	for _, check := range slices.Sorted(maps.Keys(spec.Waive)) {
		printFieldIfSet(w, "Waived for all nodes of the job", check+" ("+spec.Waive[check]+")")
	}
	printFaultTolerance(w, "etcd tolerates failures of masters", f.Etcd)
	printFaultTolerance(w, "Ceph tolerates failures of storage nodes", f.Ceph)
}

func printDisksAtBoot(w io.Writer, s *ncn.Site, n ncn.NodeForecast) {
	switch {
	case n.DisksNotEnforced:
		printDisks(w, "Expected to be erased by the installer", n.ErasesAtBoot)
		printDisks(w, "Expected to be kept", n.KeptDisks)
		printSanitizedLine(w, "  WARNING: disks are not enforced. The site's installer may erase any disk of %s.",
			n.Node)
	case enforcesDisks(s):
		printDisks(w, "Erased by the installer, with all data", n.ErasesAtBoot)
		printDisks(w, "Kept", n.KeptDisks)
	default:
		printDisks(w, "Erased by the node itself at its next boot", n.ErasesAtBoot)
		printDisks(w, "Kept", n.KeptDisks)
	}
}

func enforcesDisks(s *ncn.Site) bool {
	_, asks := s.Installer.(ncn.AskingInstaller)
	return asks
}

func warnOfUnreachableNode(w io.Writer, s *ncn.Site, n ncn.NodeForecast) {
	switch keepsOSDs := n.Role == lifecycle.Storage && len(n.OSDs) == 0; {
	case n.Unreachable && enforcesDisks(s):
		printSanitizedLine(w, "  WARNING: %s does not answer. The installer erases only the disks of --disk, "+
			"or else those of an unfinished rebuild.", n.Node)
	case n.Unreachable && n.DisksNotEnforced:
		printSanitizedLine(w, "  WARNING: %s does not answer. Its boot may erase all its disks unseen.", n.Node)
	case n.Unreachable && keepsOSDs:
		printSanitizedLine(w, "  WARNING: %s does not answer. Its boot replaces its system unseen.", n.Node)
	case n.Unreachable:
		printSanitizedLine(w, "  WARNING: %s does not answer. Its boot erases all its disks unseen.", n.Node)
	}
	if n.ReducesRedundancy {
		printSanitizedLine(w, "  WARNING: Ceph cannot move the data of %s first. Redundancy is reduced until the "+
			"backfill of its new OSDs ends.", n.Node)
	}
	if n.Alive {
		printSanitizedLine(w, "  WARNING: %s seems to be alive. Changes since its last backup would be lost.", n.Node)
	}
}

func printDisks(w io.Writer, heading string, disks []ncn.Disk) {
	if len(disks) == 0 {
		return
	}
	fmt.Fprintf(w, "  %s:\n", heading)
	var rows [][]string
	for _, d := range disks {
		row := []string{"    " + d.ID}
		if d.Name != "" { // a node that does not answer shows no disks
			row = append(row, formatBytes(d.Size), d.Model, "now "+d.Name)
		}
		rows = append(rows, row)
	}
	writeTable(w, rows, nil)
}

func printFaultTolerance(w io.Writer, what string, t *ncn.Tolerance) {
	if t != nil {
		printSanitizedLine(w, "%s: %d now, %d at the worst moment", what, t.Now, t.Worst)
	}
}

// warnOfUnevictablePods warns of the pods whose disruption budgets need all their pods.
func warnOfUnevictablePods(ctx context.Context, w io.Writer, s *ncn.Site, spec ncn.Spec, f *ncn.Forecast) {
	for _, n := range f.Nodes {
		if !n.Drains {
			continue
		}
		prediction, err := ncn.PredictDrain(ctx, s.Host(n.Node), ncn.Spec{Drain: spec.Drain})
		if err != nil {
			continue // the dry run of the drain has the error
		}
		for _, pod := range prediction.BlockedPods() {
			if slices.ContainsFunc(pod.Budgets, func(b kube.BudgetStatus) bool { return b.NeverAllows }) {
				printSanitizedLine(w, "WARNING: the drain of %s would wait for %s: %s", n.Node, pod.Pod, pod.Reason)
			}
		}
	}
}
