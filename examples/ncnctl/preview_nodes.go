package main

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// maxNodesInFull is the largest number of nodes for which a confirmation prompt lists each disk.
const maxNodesInFull = 3

// printPreviewDetails prints what a request does to each node, and which data is lost. Unless
// inFull is set, similar nodes in a large job share one entry, and only the site's own checks are
// listed.
func printPreviewDetails(w *console, s *ncn.Site, spec ncn.Spec, details *ncn.PreviewDetails, inFull bool) {
	w.printf("%s: %s", spec.Op, spec.Op.Summary())
	nodes := details.Nodes
	if !inFull {
		nodes = withOnlySiteChecks(s, nodes)
	}
	for _, group := range groupNodes(nodes, inFull || len(nodes) <= maxNodesInFull) {
		if len(group) == 1 {
			printNodePreview(w, s, spec, group[0])
		} else {
			printGroupPreview(w, s, spec, group)
		}
	}
	w.printField("Actions, once for the job", strings.Join(details.Actions, ", "))
	if slices.ContainsFunc(details.Nodes, func(n ncn.NodePreview) bool { return n.Drains }) {
		printEvictionPolicy(w, spec.Drain)
	}
	if spec.Op.Erases() {
		w.printf("Settings that are not in the backup, including those in /etc, are lost.")
	}
	if spec.Force != "" && spec.Op == ncn.OpPowerOn {
		w.printf("WARNING: if a system disk is missing, this boot may install the system onto OSDs.")
	} else if spec.Force != "" {
		w.printf("WARNING: --force skips the safety checks. Pods end uncleanly, and etcd or Ceph may lose its quorum.")
	}
	printWaivers(w, "all nodes of the job", spec.Waive)
	printWaiversOfNodes(w, spec)
	printFaultTolerance(w, "etcd tolerates failures of masters", details.Etcd)
	printFaultTolerance(w, "Ceph tolerates failures of storage nodes", details.Ceph)
}

func withOnlySiteChecks(s *ncn.Site, nodes []ncn.NodePreview) []ncn.NodePreview {
	nodes = slices.Clone(nodes)
	for i, n := range nodes {
		nodes[i].Checks = slices.DeleteFunc(slices.Clone(n.Checks), func(name string) bool {
			return !slices.ContainsFunc(s.Checks, func(c ncn.Check) bool { return c.Name == name })
		})
	}
	return nodes
}

// groupNodes returns the nodes in groups whose previews differ only in the names of nodes and
// disks. A node that needs the reader's attention has a group of its own.
func groupNodes(nodes []ncn.NodePreview, keepApart bool) (groups [][]ncn.NodePreview) {
	for _, n := range nodes {
		isUnusual := n.Unreachable || n.Armed || n.Err != nil || n.Backup != "" || len(n.OSDs)+len(n.Losses) > 0
		i := slices.IndexFunc(groups, func(group []ncn.NodePreview) bool {
			return reflect.DeepEqual(withoutIdentity(group[0]), withoutIdentity(n))
		})
		if i < 0 || isUnusual || keepApart {
			groups = append(groups, []ncn.NodePreview{n})
		} else {
			groups[i] = append(groups[i], n)
		}
	}
	return groups
}

func withoutIdentity(n ncn.NodePreview) ncn.NodePreview {
	n.Node, n.XName = "", ""
	n.UnevictablePods = nil // with Longhorn, each node has its own
	for _, disks := range []*[]ncn.Disk{&n.Erases, &n.ErasesAtBoot, &n.KeptDisks} {
		var alike []ncn.Disk
		for _, d := range *disks {
			alike = append(alike, ncn.Disk{Size: d.Size})
		}
		slices.SortFunc(alike, func(a, b ncn.Disk) int { return cmp.Compare(a.Size, b.Size) })
		*disks = alike
	}
	return n
}

func printNodePreview(w *console, s *ncn.Site, spec ncn.Spec, n ncn.NodePreview) {
	w.printf("%s (%s)", n.Node, joinNonEmpty(", ", string(n.Role), n.XName, n.Kubelet))
	if isMissedByRollback(spec, n) {
		w.printf("  Was not reached by the change that is rolled back, and is left alone.")
		return
	}
	w.printField("  Runs", n.RunningImage)
	w.printField("  Boots", n.NextImage)
	printWork(w, spec, n)
	printDisks(w, "Erased at once, with all data", n.Erases)
	printDisksAtBoot(w, s, n)
	if len(n.OSDs) > 0 {
		w.printf("  Destroyed: the OSDs %v", n.OSDs)
	}
	printLosses(w, "  ", n.Node, n.Losses)
	w.printField("  Gets the files of", n.Backup)
	warnOfUnreachableNode(w, s, n)
	if n.Armed && !spec.Op.Erases() {
		w.printf("  WARNING: %s is armed: its next boot erases its disks, unless it is disarmed.", n.Node)
	}
	if n.MayClearAfterWait() {
		w.printField("  Will be planned at its turn; currently blocked by", n.Refused)
	} else if !n.Deferred { // see printDeferrals
		w.printField("  Would be refused", n.Refused)
	}
}

// printGroupPreview prints one entry for a group of similar nodes. It omits the disk IDs, which
// --dry-run lists.
func printGroupPreview(w *console, s *ncn.Site, spec ncn.Spec, group []ncn.NodePreview) {
	var names []string
	for _, n := range group {
		names = append(names, n.Node)
	}
	n := group[0]
	n.Node = "each node"
	w.printf("%s (%s)", strings.Join(names, ", "), joinNonEmpty(", ", string(n.Role), n.Kubelet))
	if isMissedByRollback(spec, n) {
		w.printf("  Were not reached by the change that is rolled back, and are left alone.")
		return
	}
	w.printField("  Image", joinNonEmpty(" -> ", slices.Compact([]string{n.RunningImage, n.NextImage})...))
	printWork(w, spec, n)
	if erased := slices.Concat(n.Erases, n.ErasesAtBoot); len(erased) > 0 {
		w.printf("  Erased on each, with all data: %s", summarizeDisks(erased, n.KeptDisks))
		if len(n.KeptDisks) > 0 && !n.DisksNotEnforced {
			w.printf("  Kept on each: all other disks")
		}
		w.printf("  To list the IDs of the disks, use --dry-run.")
	}
	warnOfUnenforcedDisks(w, n)
	warnOfUnreachableNode(w, s, n)
}

// summarizeDisks returns a text such as "2 of 6 disks (480.1 GB, 480.1 GB)".
func summarizeDisks(erased, kept []ncn.Disk) string {
	sizes := map[string]int64{} // by ID: a disk may be erased at once, and again at the boot
	for _, d := range erased {
		sizes[d.ID] = d.Size
	}
	var parts []string
	for _, size := range slices.Sorted(maps.Values(sizes)) {
		parts = append(parts, formatBytes(size))
	}
	return fmt.Sprintf("%d of %d disks (%s)", len(sizes), len(sizes)+len(kept), strings.Join(parts, ", "))
}

func isMissedByRollback(spec ncn.Spec, n ncn.NodePreview) bool {
	return n.Idle && spec.Op == ncn.OpRollback && n.Err == nil
}

// printWork prints what happens to a node apart from its disks.
func printWork(w *console, spec ncn.Spec, n ncn.NodePreview) {
	if n.UpToDate {
		w.printf("  Already runs that image, and is only validated.")
	}
	if n.Idle {
		w.printf("  Needs nothing, and is left alone.")
	}
	isDrained := spec.Drain == nil || spec.Drain.Default.Action != kube.Skip
	if n.PodsCannotMove && isDrained {
		w.printf("  WARNING: no pod can move, unless it tolerates another node's taints. "+
			"Evicted pods wait for %s; --no-drain leaves them in place.", n.Node)
	}
	if n.PowerNotVerified {
		w.printf("  WARNING: the power switch of %s is not verified. "+
			"A wrong BMC address turns another machine off.", n.Node)
	}
	for _, path := range n.MissingBackupPaths {
		w.printf("  WARNING: backup path %s is missing on %s. Check it for typos.", path, n.Node)
	}
	w.printField("  Waiting for its turn", n.WaitReason)
	if n.Blocked != nil {
		w.printField("  Cannot start", n.Blocked.Error())
	}
	w.printField("  Actions", strings.Join(n.Actions, ", "))
	w.printField("  Checks", strings.Join(n.Checks, ", "))
}

func warnOfUnenforcedDisks(w *console, n ncn.NodePreview) {
	if n.DisksNotEnforced {
		w.printf("  WARNING: disks are not enforced. The site's installer may erase any disk of %s.",
			n.Node)
	}
}

func printDisksAtBoot(w *console, s *ncn.Site, n ncn.NodePreview) {
	switch {
	case n.DisksNotEnforced:
		printDisks(w, "Expected to be erased by the installer", n.ErasesAtBoot)
		printDisks(w, "Expected to be kept", n.KeptDisks)
		warnOfUnenforcedDisks(w, n)
	case enforcesDisks(s):
		printDisks(w, "Erased by the installer, with all data", n.ErasesAtBoot)
		printDisks(w, "Kept", n.KeptDisks)
	default:
		printDisks(w, "Erased by the node itself at its next boot", n.ErasesAtBoot)
		printDisks(w, "Kept", n.KeptDisks)
	}
}

func enforcesDisks(s *ncn.Site) bool { return s.Installer != nil && s.Installer.RequiresAdmission() }

func warnOfUnreachableNode(w *console, s *ncn.Site, n ncn.NodePreview) {
	switch keepsOSDs := n.Role == lifecycle.Storage && len(n.OSDs) == 0; {
	case n.Unreachable && enforcesDisks(s):
		w.printf("  WARNING: %s is unreachable. The installer erases only the disks of --disk, "+
			"or else those of an unfinished rebuild.", n.Node)
	case n.Unreachable && n.DisksNotEnforced:
		w.printf("  WARNING: %s is unreachable. Its boot may erase all its disks unseen.", n.Node)
	case n.Unreachable && keepsOSDs:
		w.printf("  WARNING: %s is unreachable. Its boot replaces its system unseen.", n.Node)
	case n.Unreachable:
		w.printf("  WARNING: %s is unreachable. Its boot erases all its disks unseen.", n.Node)
	}
	if n.ReducesRedundancy {
		w.printf("  WARNING: Ceph cannot move the data of %s first. Redundancy is reduced until the "+
			"backfill of its new OSDs ends.", n.Node)
	}
	if n.Alive {
		w.printf("  WARNING: %s seems to be alive. Changes since its last backup would be lost.", n.Node)
	}
}

func printDisks(w *console, heading string, disks []ncn.Disk) {
	if len(disks) == 0 {
		return
	}
	fmt.Fprintf(w, "  %s:\n", heading)
	var rows [][]string
	for _, d := range disks {
		row := []string{"    " + d.ID}
		if d.Name != "" { // an unreachable node shows no disks
			row = append(row, formatBytes(d.Size), d.Model, "now "+d.Name)
		}
		rows = append(rows, row)
	}
	w.printColumns(rows)
}

func printFaultTolerance(w *console, what string, t *ncn.Tolerance) {
	if t != nil {
		w.printf("%s: %d now, %d at the worst moment", what, t.Now, t.Worst)
	}
}

// warnOfUnevictablePods warns about pods whose PodDisruptionBudgets never allow an eviction.
func warnOfUnevictablePods(w *console, details *ncn.PreviewDetails, inFull bool) {
	for _, n := range details.Nodes {
		for _, pod := range n.UnevictablePods {
			switch {
			case n.DrainBlocked && pod.NeedsAttention:
				w.printf("WARNING: %s would be deferred because of %s: %s", n.Node, pod.Pod, pod.Reason)
			case inFull:
				w.printf("WARNING: the drain of %s would wait for %s: %s", n.Node, pod.Pod, pod.Reason)
			}
		}
	}
}
