package main

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/sitefile"
)

type nodesCmd struct {
	Hosts []string `arg:"" optional:"" name:"node" sep:"none" help:"Nodes, or ranges. Default: all."`
	Role  string   `type:"role" enum:"${roles}" default:"" placeholder:"ROLE" help:"${roleHelp}"`

	Selector *string `short:"l" placeholder:"LABELS" help:"Select nodes by Kubernetes labels, such as pool=gpu,!spare."`

	Group []string `placeholder:"NAME" sep:"none" help:"Select the nodes of a group. May be repeated."`
}

// Validate rejects two selections. Package kong calls it.
func (c *nodesCmd) Validate() error {
	switch {
	case len(c.Hosts) > 0 && c.Selector != nil:
		return errors.New("specify either node names or --selector, but not both")
	case len(c.Hosts) > 0 && len(c.Group) > 0:
		return errors.New("specify either node names or --group, but not both")
	}
	return nil
}

// nodeView is a node's state and the open job that includes the node.
type nodeView struct {
	ncn.NodeState
	Job string `json:"job,omitempty"`
}

// Run lists the nodes. If a data source is unreachable, a note below the table names it.
func (c *nodesCmd) Run(ctx context.Context, a *app, s *sitefile.Site, jobs *job.Service) error {
	hosts, err := (&hostSelector{Hosts: c.Hosts, Selector: c.Selector, Group: c.Group}).resolveHosts(ctx, s)
	if err != nil {
		return err
	}
	states, err := s.NCN.NodeStates(ctx, hosts...)
	if err != nil {
		return err
	}

	open, err := jobs.List(ctx, job.Filter{Open: true})
	if err != nil {
		a.stderr.printf("some jobs could not be read: %s", formatCause(err, ""))
	}
	jobOf := mapNodesToJobs(open)

	views := []nodeView{}
	for _, n := range states {
		if c.Role == "" || string(n.Role) == c.Role {
			views = append(views, nodeView{n, jobOf[n.Node]})
		}
	}

	locks, err := c.listLocks(ctx, s.NCN, states)
	if err != nil {
		a.stderr.printf("the locks could not be read: %s", formatCause(err, ""))
	}
	return a.printInOutputFormat(map[string]any{"cluster": s.File.Cluster, "nodes": views, "locks": locks}, func() {
		a.printNodeTable(views)
		a.printNodeNotes(views)
		for i, lock := range locks {
			locks[i] = a.relabelLock(ctx, lock)
		}
		a.printLocks(locks)
	})
}

// mapNodesToJobs returns the ID of the job that is working on each node, or else of the first job
// in which the node is waiting.
func mapNodesToJobs(open []job.Status) map[string]string {
	jobOf := map[string]string{}
	for _, j := range open {
		for _, h := range j.Hosts {
			isFirstWaiting := h.State == job.HostWaiting && jobOf[h.Name] == ""
			if h.State == job.HostRunning || isFirstWaiting {
				jobOf[h.Name] = j.ID
			}
		}
	}
	return jobOf
}

// listLocks returns the maintenance locks of the selected nodes. If no nodes are named, this
// includes nodes that have left the inventory.
func (c *nodesCmd) listLocks(ctx context.Context, s *ncn.Site, states []ncn.NodeState) ([]ncn.MaintenanceLock, error) {
	selected := []ncn.MaintenanceLock{}
	if !s.HasLocks() {
		return selected, nil
	}
	locks, err := s.MaintenanceLocks(ctx)
	if err != nil {
		return nil, err
	}

	selectsAll := len(c.Hosts)+len(c.Group) == 0 && c.Selector == nil
	for _, lock := range locks {
		isNamed := slices.ContainsFunc(states, func(n ncn.NodeState) bool { return n.Node == lock.Node })
		matchesName := selectsAll || isNamed
		matchesRole := c.Role == "" || c.Role == string(lock.Role)
		if matchesName && matchesRole {
			selected = append(selected, lock)
		}
	}
	return selected, nil
}

func (a *app) printNodeTable(nodes []nodeView) {
	var images []string
	for _, n := range nodes {
		images = append(images, n.RunningImage)
	}
	if !a.isWide() {
		images = shortenImages(images)
	}

	rows := [][]string{{"NODE", "ROLE", "XNAME", "POWER", "IMAGE", "KUBERNETES", "REACH", "SYSTEM", "JOB", "STATUS"}}
	for i, n := range nodes {
		rows = append(rows, []string{
			n.Node, string(n.Role), n.XName, string(n.Power), images[i], summarizeKubernetes(n.NodeState),
			string(n.Reachability), string(n.System), n.Job, formatNodeStatus(n.NodeState, a.runnerName()),
		})
	}
	if slices.ContainsFunc(nodes, func(n nodeView) bool { return n.Group != "" }) {
		rows[0] = slices.Insert(rows[0], 2, "GROUP")
		for i, n := range nodes {
			rows[i+1] = slices.Insert(rows[i+1], 2, n.Group)
		}
	}
	a.printListing(rows, "XNAME", "POWER", "KUBERNETES", "REACH", "SYSTEM")
}

// shortenImages returns a short name for each image. If two different images would get the same
// name, it returns the full names instead.
func shortenImages(images []string) (short []string) {
	imageOf := map[string]string{}
	for _, image := range images {
		name := shortenImage(image)
		if other, isTaken := imageOf[name]; isTaken && other != image {
			return images
		}
		imageOf[name] = image
		short = append(short, name)
	}
	return short
}

// shortenImage returns the last two elements of an image's path, such as "k8s/0.1.109", or both
// ends of a long ID such as a UUID.
func shortenImage(image string) string {
	const longestVersion = 20
	elements := strings.Split(image, "/")
	if id := []rune(elements[len(elements)-1]); len(id) > longestVersion {
		return string(id[:6]) + ".." + string(id[len(id)-4:])
	}
	return strings.Join(elements[max(0, len(elements)-2):], "/")
}

// runnerName returns the word for the way in which commands reach the nodes.
func (a *app) runnerName() string {
	if a.usesPods() {
		return "exec"
	}
	return "ssh"
}

// formatNodeStatus lists what is unusual about a node, such as "off, cordoned, armed".
func formatNodeStatus(n ncn.NodeState, runner string) string {
	var unusual []string
	add := func(applies bool, word string) {
		if applies && word != "" {
			unusual = append(unusual, word)
		}
	}

	isReachable := n.Reachability == ncn.NodeReachable
	isAlive := n.Reachability == ncn.NodeAlive
	isOff := n.Reachability == ncn.NodeOff || n.Reachability == ncn.NodeReportedOff
	add(isAlive, "no-"+runner) // "alive" would read as healthy
	add(!isReachable && !isAlive, string(n.Reachability))
	add(n.Power == power.Off && !isOff, string(ncn.NodeReportedOff))
	add(n.System != ncn.SystemOK, string(n.System))
	add(n.Armed, "armed")
	add(n.Kubernetes != ncn.KubeReady, summarizeKubernetes(n))
	add(n.Lock != nil && n.Lock.State != ncn.LockWaiting, "locked")

	switch {
	case len(unusual) > 0:
		return strings.Join(unusual, ", ")
	case len(n.Problems) > 0:
		return "needs-attention"
	case n.IsHealthUnknown():
		return "unknown"
	}
	return cmp.Or(summarizeKubernetes(n), string(n.Reachability), "unknown")
}

// printNodeNotes prints the problems of the nodes. A note that applies to several nodes appears
// once. "show NODE" has the details.
func (a *app) printNodeNotes(nodes []nodeView) {
	type note struct{ node, text string }
	var notes []note
	var commands []string
	for _, n := range nodes {
		for _, p := range n.Problems {
			notes = append(notes, note{n.Node, p.Description})
			if p.LentPod != "" {
				commands = append(commands, a.formatCommandForLentPod(n.Node, p.Job))
			}
		}
		if text := describeNextBoot(n.NodeState); text != "" {
			notes = append(notes, note{n.Node, "its next boot " + text})
		}
		for _, source := range slices.Sorted(maps.Keys(n.Errors)) {
			notes = append(notes, note{n.Node, "cannot query " + nameSource(source)})
		}
	}

	if len(notes) > 0 {
		a.stdout.printBlankLine()
	}
	for _, same := range groupInOrder(notes, func(n note) string { return n.text }) {
		var names []string
		for _, n := range same {
			names = append(names, n.node)
		}
		a.stdout.printField(strings.Join(names, ", "), same[0].text)
	}
	if len(commands) > 0 {
		a.stdout.printf("To remove the extra pods, run:")
	}
	for _, command := range slices.Compact(slices.Sorted(slices.Values(commands))) {
		a.stdout.printCommand(command)
	}
}

// describeNextBoot says how the next boot changes the node's image, or returns "". Only an armed
// node is known to install one.
func describeNextBoot(n ncn.NodeState) string {
	switch {
	case n.NextImage == "":
		return ""
	case n.Armed:
		return "installs " + n.NextImage
	case n.RunningImage != "" && n.RunningImage != n.NextImage:
		return "is configured for " + n.NextImage
	}
	return ""
}

// nameSource returns the name of a key of [ncn.NodeState.Errors] for use in a sentence.
func nameSource(source string) string {
	names := map[string]string{
		"power": "the BMC", "kubernetes": "Kubernetes", "locks": "the lock table",
		"backups": "the backup store", "soak": "the result of its soak",
	}
	return cmp.Or(names[source], "the "+source)
}

func (a *app) printNode(ctx context.Context, n ncn.NodeState) {
	a.stdout.printf("Node %s (%s)", n.Node, joinNonEmpty(", ", string(n.Role), n.XName))
	a.stdout.printField("Group", n.Group)
	a.stdout.printField("Status", formatNodeStatus(n, a.runnerName()))
	a.stdout.printField("Reachability", reachTexts[n.Reachability])
	a.stdout.printField("Power", string(n.Power))
	a.stdout.printField("Image", n.RunningImage)
	a.stdout.printField("Next boot", describeNextBoot(n))
	a.stdout.printField("Kubernetes", joinNonEmpty("; ", summarizeKubernetes(n), n.NotReadyReason))
	a.stdout.printField("Cordoned by", n.CordonedBy)
	if n.Lock != nil {
		a.stdout.printField("Lock", describeLock(a.relabelLock(ctx, *n.Lock)))
	}
	for _, p := range n.Problems {
		a.stdout.printField("Problem", p.Description)
	}
	for _, source := range slices.Sorted(maps.Keys(n.Errors)) {
		a.stdout.printField("Cannot query "+nameSource(source), n.Errors[source])
	}
	a.stdout.printBlankLine()
}
