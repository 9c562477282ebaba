package main

import (
	"slices"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// printFateOfOtherFiles says what becomes of the files on erased disks that are not restored.
func printFateOfOtherFiles(w *console, spec ncn.Spec, nodes []ncn.NodePreview) {
	uncopied := slices.DeleteFunc(slices.Clone(nodes), func(n ncn.NodePreview) bool { return n.TakesRescueCopy })
	var erased []string
	for _, n := range uncopied {
		if spec.Op.Erases() && !n.UpToDate {
			erased = append(erased, n.Node)
		}
	}

	if len(uncopied) < len(nodes) {
		w.printf("A rescue copy will keep /etc and other unpackaged files. It is not restored.")
		w.printField("Nodes without a new rescue copy", strings.Join(erased, ", "))
		for _, n := range nodes {
			w.printField("Not in the rescue copy of "+n.Node, strings.Join(n.NotInRescueCopy, "; "))
		}
	} else if len(erased) > 0 {
		w.printf("Files on erased disks are lost unless backed up, including /etc and /var/log.")
	}
	if slices.ContainsFunc(uncopied, func(n ncn.NodePreview) bool { return n.DisksNotScanned }) {
		w.printf("WARNING: the disks are not scanned for unsaved files, such as hostPath data.")
	}
}

// printRescueCopies prints the commands that unpack the rescue copies of the rebuilt nodes. After
// a failure, the screen belongs to the recovery, and the continued job prints them.
func (a *app) printRescueCopies(s job.Status) {
	var commands []string
	for _, h := range s.Hosts {
		if h.State != job.HostDone || a.Quiet {
			continue
		}
		name := h.Name + ncn.RescueSuffix
		for i, prefix := range h.RescueCopies {
			dir := name
			if i > 0 { // --unpack needs an empty directory
				dir += "." + strconv.Itoa(i+1)
			}
			commands = append(commands, a.formatNcnctlCommand("backups", name, "--from", prefix, "--unpack", dir))
		}
	}

	switch {
	case len(commands) == 0:
		return
	case len(commands) > maxNodesInFull:
		a.stdout.printf("Each node's rescue copy has its old /etc and unpackaged files. To unpack one:")
		commands = commands[:1]
	default:
		a.stdout.printf("To get the old /etc and unpackaged files, unpack the rescue copy:")
	}
	for _, command := range commands {
		a.stdout.printCommand(command)
	}
}
