package ncn

import (
	"cmp"
	"context"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/internal/nodelist"
	"github.com/ncnkit/lifecycle/internal/randid"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/kubenode"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
	"github.com/ncnkit/lifecycle/power"
)

// Site is one cluster, with the transports to reach it. Set the transports that the program needs.
// A single-node operation that needs a missing transport returns Invalid before any change, and
// names the transport. A Site is safe for concurrent use once it is built. Parallel calls take
// turns, even with those of other programs: see [Limits].
//
// On plain Kubernetes, [Reboot] and [Maintain] need only Site.Inventory, Site.Exec and Site.Kube.
// Unless Site.Etcd is set, each master then counts as a member of etcd, so one of two masters is
// refused. Only Site.Etcd reveals a member that runs and is unhealthy, outside a static pod.
type Site struct {
	Inventory lifecycle.Inventory // lists the nodes
	Exec      lifecycle.Runner    // runs commands on nodes
	Power     power.Controller    // controls the nodes' BMCs
	Installer Installer           // gives nodes a new system
	Kube      kube.API            // the Kubernetes cluster of the masters and workers
	Etcd      etcd.Cluster        // the bare-metal etcd cluster of the masters
	Backups   backup.Store        // stores the files of nodes, and the permits to erase them

	// BackupStoreID is the ID that Backups must have: see [Site.InitBackupStore]. Set it if the
	// cluster has several controllers, or to change to another store. Default: the ID of the store
	// that the runs in Journal have used last; without such a run, any store that has an ID.
	BackupStoreID string

	// BackupPaths lists, by role, additional files and directories for every backup of a node, like
	// [Spec.Paths]. A resumed run keeps the paths of its plan, and a backup keeps the paths of the
	// previous backup.
	BackupPaths map[lifecycle.Role][]string

	// DisposablePaths lists the files and directories that a rebuild may erase without consent, in
	// addition to the operating system's programs, /etc, logs and caches. Any other file must be
	// backed up, or its [Loss] accepted. Entries are absolute [path.Match] patterns, and may start
	// with "~/" for all home directories. "/" turns the scan for unsaved files off. No entry hides
	// the loss of a volume or a partition. Default (nil): none, or "/" with
	// [Platform].DisposableRoot.
	DisposablePaths []string

	// AllowUnencryptedKeys lets the API server's EncryptionConfiguration enter a store without a
	// [backup.Sealer]. The store also has snapshots of etcd, so its readers can then decrypt all
	// secrets. Default: backups leave that file out, even beneath BackupPaths, and a rebuild of the
	// master is refused for that [Loss]. Ignored with [Platform].SuppliesStaticPods.
	AllowUnencryptedKeys bool

	// BackupOptions are this site's options for making, verifying and restoring backups, in
	// addition to those of the roles: for example to accept set-ID files ([backup.AllowSetID]) or
	// larger archives. With [backup.AcceptSealed], an encrypted backup without its key is noticed
	// only by the restore, after the wipe. [Site.BackupOptionsOf] returns all options for a node.
	BackupOptions []backup.Option

	// Retention selects the backups of a node that stay after a step has made and verified a new
	// one: see [backup.ApplyRetentionPolicy]. The new backup always stays. Nothing is removed
	// unless the new backup has the node's files: not while a node was installed and never
	// restored. A failed removal fails the step. Snapshots of etcd are never removed. Default: all
	// backups stay.
	Retention *backup.RetentionPolicy

	// HostKeys is the source of a reinstalled node's host key. Default: [HostKeyAnnounced] with an
	// asking installer, else [HostKeyFirstBoot]. A resumed run keeps the source of its plan.
	HostKeys HostKeySource

	// LegacyBoot makes boot overrides ask for a legacy boot. Also set it for BMCs that keep only
	// the device of an override, such as VirtualBMC. Default: UEFI.
	LegacyBoot bool
	// NetworkFirst says that the boot order of every node begins with the network. A network boot
	// then needs no boot override, so that Power may be a power strip, and with an
	// asking installer a node needs no BMC. If a node boots from its disk instead, its rebuild
	// fails, possibly after a wipe. Default: the BMC selects the network, once.
	NetworkFirst bool

	// Platform has what the nodes' distribution adds to the procedure. Default: plain Kubernetes.
	Platform Platform

	// Actions and Checks are the site's own parts of the procedure. Every program that runs a
	// job must have those of the job. Default: none.
	Actions []Action
	Checks  []Check
	// Conditions tell which nodes need work: see [Spec.If]. Default: only [RebootRequired].
	Conditions []Condition

	// ExternalEtcd says that the datastore of Kubernetes is on other machines than the masters: an
	// etcd, or the SQL database of k3s. A master may then go down while the other masters are in
	// service, and Etcd, if set, has a quorum. Default: the masters run etcd, and each of several
	// masters must show that.
	ExternalEtcd bool

	// Limits are the default limits of disruptions. Default: one node at a time.
	Limits Limits

	// Timeouts limit the waits of runs.
	Timeouts Timeouts

	// Credentials contains the passwords of BMCs, and secrets for the platform. nil is allowed.
	Credentials lifecycle.Credentials

	// Journal records the jobs, including those of the single-node operations, so that they can be
	// continued. With nil, only the lock table remembers a node: see [Site.MaintenanceLocks].
	Journal journal.Journal
	// Observer receives the events of every operation, and of every job of a service that has
	// [Kind], also of other kinds. Several jobs may call it concurrently. nil is allowed.
	Observer lifecycle.Observer
	// Actor names the person or program that submits and controls jobs, for the records.
	Actor string

	// LocalNode is the name of the node that this program runs on: see [Site.CheckNotLocal]. Set
	// LocalNode if the host name differs from the node's name, as in a container. Default: the host
	// name.
	LocalNode string

	// SettleTime is the time that a machine needs to change its state. A node stays off for this
	// time, and counts as back only after it has stayed up for 6 times as long since its
	// boot, and since the last action. It also sets the default of [Timeouts].MinReady. Default: 5
	// s. PollInterval is the polling interval of waits for a node. Default: 5 s for most waits.
	//
	// A SettleTime below 2 seconds also shortens the gap before a rebuild creates the new Node,
	// which k3s and RKE2 need.
	SettleTime, PollInterval time.Duration

	// NewID returns a new job ID. Default: the time and a random part. Now is the wall clock.
	// Default: time.Now.
	NewID func() string
	Now   func() time.Time

	request *Spec // set in the copy of the site that serves one request
}

// BackupOptionsOf returns the options with which this package makes, verifies and restores the
// backups of a node: those of its [Layout], and [Site.BackupOptions]. Use them for [backup.Verify],
// [backup.Extract] and [backup.ApplyRetentionPolicy] too. If the inventory no longer has the node,
// set the known fields: without a role, archives of every role are accepted.
func (s *Site) BackupOptionsOf(node lifecycle.Node) []backup.Option {
	layout := s.layoutOf(node)
	required := []backup.Option{backup.RequirePaths(layout.RequiredPaths...)}
	return slices.Concat(layout.BackupOptions, required, s.BackupOptions)
}

// Scripts returns all programs that this package runs on nodes, by the names of their commands, for
// audits, and for servers that permit only known commands. The commands of actions, checks and the
// platform are not included.
//
// The programs are constant, and read their arguments from standard input.
func Scripts() map[string]string { return machine.Scripts() }

// Host is one node of one site, the subject of every operation.
//
// A single-node operation is short for the job of a [Spec] of one node, and defers nothing. Its
// [lifecycle.StateError] has the state of the node's run, and the ID of the job. A refusal changes
// nothing. After the job's first change, a refusal or a failed Precondition has the kind
// [lifecycle.Incomplete]. [Site.Timeouts] limits the waits.
type Host struct {
	Name string
	site *Site
}

// Host returns the node of that name. Host does no I/O: the operations refuse a name that the
// inventory does not know.
func (s *Site) Host(name string) Host { return Host{Name: name, site: s} }

// Site returns the host's site. In a [Task] or an [Order], its Power, Kube, Etcd and Backups check
// the run's lease before each write.
func (h Host) Site() *Site { return h.site }

// Exec runs a command on the node. Command.Name identifies the command to fakes and in audits.
// In a step, Exec first calls [lifecycle.CheckLease], unless the command is ReadOnly.
func (h Host) Exec(ctx context.Context, cmd lifecycle.Command) (lifecycle.Result, error) {
	node, err := h.resolveNode(ctx)
	if err == nil && !cmd.ReadOnly {
		cmd.Fenced = true
		err = lifecycle.CheckLease(ctx)
	}
	if err != nil {
		return lifecycle.Result{}, lifecycle.Wrap(err, h.Name)
	}
	out, err := h.site.runner().Run(ctx, node, cmd)
	return out, lifecycle.Wrap(err, node.Name)
}

// Hosts returns the named nodes in the given order, with their names in the inventory. An empty
// list is Invalid, and never means all nodes. Duplicates are Invalid too, even under two names of
// the same node. An unknown name is NotFound.
func (s *Site) Hosts(ctx context.Context, names ...string) ([]Host, error) {
	nodes, err := s.findNodes(ctx, names)
	var hosts []Host
	for _, node := range nodes {
		hosts = append(hosts, s.Host(node.Name))
	}
	return hosts, wrapRefusal(err, "")
}

// checkHostsNonEmptyUnique refuses an empty selection (I10).
func checkHostsNonEmptyUnique(names []string) error {
	if len(names) == 0 {
		return lifecycle.Invalid.Errorf("no node is named; name each node: an empty list never means all")
	}
	seen := map[string]bool{}
	for _, name := range names {
		if seen[name] {
			return lifecycle.Invalid.Errorf("%s is named twice", name)
		}
		seen[name] = true
	}
	return nil
}

func (s *Site) findNodes(ctx context.Context, names []string) ([]lifecycle.Node, error) {
	if err := cmp.Or(s.requireTransports(viaInventory), checkHostsNonEmptyUnique(names)); err != nil {
		return nil, err
	}
	var nodes []lifecycle.Node
	givenAs := map[string]string{}
	for _, name := range names {
		node, err := s.findNode(ctx, name)
		if err != nil {
			return nil, err
		}
		if other, seen := givenAs[node.Name]; seen {
			return nil, lifecycle.Invalid.Errorf("%s and %s are the same node; name it once", name, other)
		}
		nodes, givenAs[node.Name] = append(nodes, node), name
	}
	return nodes, nil
}

func (h Host) checkSiteHasInventory() error {
	if h.site == nil {
		return lifecycle.Invalid.Errorf("the host belongs to no site; take it from Site.Host")
	}
	return h.site.requireTransports(viaInventory)
}

// Names of the fields of Site that an operation may need.
const (
	viaInventory = "Inventory"
	viaExec      = "Exec"
	viaPower     = "Power"
	viaInstaller = "Installer"
	viaKube      = "Kube"
	viaEtcd      = "Etcd"
	viaBackups   = "Backups"
	viaJournal   = "Journal"
	viaBoot      = "Platform.Boot"
	viaEtcdPeers = "Platform.EtcdPeers"
	viaTests     = "Platform.Tests"
)

// requireTransports returns Invalid if one of these fields of the site is nil, and names all
// missing ones.
func (s *Site) requireTransports(fields ...string) error {
	if s == nil {
		return lifecycle.Invalid.Errorf("the site is nil")
	}
	values := map[string]any{
		viaInventory: s.Inventory, viaExec: s.Exec, viaPower: s.Power, viaKube: s.Kube, viaEtcd: s.Etcd,
		viaBackups: s.Backups, viaJournal: s.Journal, viaInstaller: s.Installer,
		viaBoot: s.Platform.Boot, viaEtcdPeers: s.Platform.EtcdPeers, viaTests: s.Platform.Tests,
	}
	var missing []string
	for _, field := range fields {
		if name := "Site." + field; isNil(values[field]) && !slices.Contains(missing, name) {
			missing = append(missing, name)
		}
	}
	if len(missing) > 0 {
		return lifecycle.Invalid.Errorf("%w", &lifecycle.OptionError{Options: missing})
	}
	return nil
}

// findNode returns the node with a name or alias. Callers then use only the inventory's name, for
// the lock, the backup and the Node in Kubernetes.
func (s *Site) findNode(ctx context.Context, name string) (lifecycle.Node, error) {
	if err := lifecycle.CheckName(name); err != nil {
		return lifecycle.Node{}, err
	}
	node, err := s.Inventory.Node(ctx, name)
	return node, lifecycle.Wrap(err, name)
}

// UnavailableNodes returns the masters and workers that are cordoned, not ready or not in
// Kubernetes, whoever has caused that. See also [Site.MaintenanceLocks].
func (s *Site) UnavailableNodes(ctx context.Context) ([]lifecycle.Disruption, error) {
	if err := s.requireTransports(viaInventory, viaKube); err != nil {
		return nil, lifecycle.Wrap(err, "")
	}
	out, err := s.listDisruptions(ctx)
	return out, lifecycle.Wrap(err, "")
}

const notInKubernetes = "not in Kubernetes"

func (s *Site) listDisruptions(ctx context.Context) ([]lifecycle.Disruption, error) {
	known, err := nodelist.All(ctx, s.Kube)
	if err != nil {
		return nil, err
	}
	all, err := nodelist.Inventory(ctx, s.Inventory, known)
	if err != nil {
		return nil, err
	}
	return describeUnavailable(all, known), nil
}

// listUnavailableAmong is UnavailableNodes for some nodes.
func (s *Site) listUnavailableAmong(ctx context.Context, hosts []string) ([]lifecycle.Disruption, error) {
	known, err := nodelist.Named(ctx, s.Kube, hosts)
	if err != nil {
		return describeUnavailable(nil, known), err
	}
	if len(known) == len(hosts) {
		return describeUnavailable(nil, known), nil
	}

	all, err := nodelist.Inventory(ctx, s.Inventory, known)
	isOther := func(n lifecycle.Node) bool { return !slices.Contains(hosts, n.Name) }
	return describeUnavailable(slices.DeleteFunc(slices.Clone(all), isOther), known), err
}

func describeUnavailable(all []lifecycle.Node, known []kube.Node) (out []lifecycle.Disruption) {
	inKube := make(map[string]bool, len(known))
	for _, k := range known {
		inKube[k.Name] = true
		if o, isOut := kubenode.DescribeDisruption(k); isOut {
			out = append(out, o)
		}
	}
	for _, n := range all {
		if n.Role != lifecycle.Storage && !inKube[n.Name] {
			out = append(out, lifecycle.Disruption{Host: n.Name, Reason: notInKubernetes})
		}
	}
	return out
}

func (s *Site) settleTime() time.Duration { return cmp.Or(max(s.SettleTime, 0), 5*time.Second) }

func (s *Site) minReady() time.Duration {
	return cmp.Or(max(s.Timeouts.MinReady, 0), 12*s.settleTime())
}

func (s *Site) pollInterval() time.Duration { return cmp.Or(max(s.PollInterval, 0), step.DefaultPoll) }

func (s *Site) currentTime() time.Time {
	if s.Now != nil {
		return s.Now().UTC()
	}
	return time.Now().UTC()
}

func (s *Site) newRunID() string {
	if s.NewID != nil {
		return s.NewID()
	}
	return randid.New(s.currentTime())
}

// isNil reports whether v is nil or contains a nil pointer.
func isNil(v any) bool {
	if v == nil {
		return true
	}
	r := reflect.ValueOf(v)
	switch r.Kind() {
	case reflect.Pointer, reflect.Func, reflect.Map, reflect.Interface:
		return r.IsNil()
	}
	return false
}

// SelectHosts returns the names of the inventory's nodes whose labels in Kubernetes match a
// selector, such as "pool=gpu,tier!=test", in the order of the inventory.
//
// Errors: Invalid (the selector is empty or malformed), NotFound (no node matches), and those of
// Kubernetes and the inventory.
func (s *Site) SelectHosts(ctx context.Context, selector string) ([]string, error) {
	hosts, err := s.selectHosts(ctx, selector)
	return hosts, lifecycle.Wrap(err, "")
}

func (s *Site) selectHosts(ctx context.Context, selector string) (hosts []string, err error) {
	if err := s.requireTransports(viaInventory, viaKube); err != nil {
		return nil, err
	}
	if strings.TrimSpace(selector) == "" {
		return nil, lifecycle.Invalid.Errorf("the selector is empty, and never means all nodes; give a label")
	}
	matches, err := s.Kube.Objects(ctx, kube.ObjectQuery{Version: "v1", Resource: "nodes", Labels: selector})
	if err != nil {
		return nil, err
	}
	isMatch := map[string]bool{}
	for _, n := range matches {
		isMatch[n.Name] = true
	}
	nodes, err := s.Inventory.Nodes(ctx)
	if err != nil {
		return nil, err
	}
	for _, n := range nodes {
		if isMatch[n.Name] {
			hosts = append(hosts, n.Name)
		}
	}
	if len(hosts) == 0 {
		return nil, lifecycle.NotFound.Errorf("no node matches %.200q; see kubectl get nodes --show-labels", selector)
	}
	return hosts, nil
}

// Timeouts limit the waits of a site. Values of 0 or less select the default. A limit in a [Spec]
// overrides the site's limit. A resumed run has the limits of the site that resumes it.
type Timeouts struct {
	// Boot limits each wait for a node that boots: until it has fetched its boot script, is up, and
	// is back. Default: 30 minutes.
	Boot time.Duration
	// Install limits an installation that no wipe precedes, from its start to its end, or to the
	// first boot if the installer reports no end. Default: 1 hour.
	Install time.Duration
	// Drain limits the eviction of a node's pods. Default: 15 minutes.
	Drain time.Duration
	// Capacity limits the wait for another worker that can take the pods. Default: 1 hour.
	Capacity time.Duration
	// Services limits each wait for Ceph, databases, pods and the platform's services, and the
	// retries of tests on a node that serves. Default: 20 minutes, and 15 for the platform's
	// services and the move of Postgres leaders.
	Services time.Duration
	// MinReady is how long the node's DaemonSet pods and static pods must stay ready without a
	// restart before they pass their checks. It is a minimum, is measured by the controller's
	// clock, and overlaps with the other waits after a boot. Default: 12 times [Site].SettleTime,
	// which is 60 seconds.
	MinReady time.Duration
	// Configuration limits each wait for the platform's configuration management, such as CFS.
	// Default: 4 hours.
	Configuration time.Duration
	// Validation is the time in which failed tests are retried. Default: 1 hour.
	Validation time.Duration
	// Outage limits the wait for a service, such as Kubernetes or the backup store, that stops
	// responding after a node was erased. The run then stops, and stays open. Default: 24 hours.
	Outage time.Duration
}

func (t Timeouts) bootTimeout() time.Duration { return cmp.Or(max(t.Boot, 0), step.BootTimeout) }

func (t Timeouts) installTimeout() time.Duration { return cmp.Or(max(t.Install, 0), time.Hour) }

func (t Timeouts) outageTimeout() time.Duration { return cmp.Or(max(t.Outage, 0), 24*time.Hour) }

func (t Timeouts) stepTimeouts() step.Timeouts {
	return step.Timeouts{Capacity: t.Capacity, Services: t.Services}
}

// WaitUntilUp waits until the node responds, is not shutting down, and has stayed on one boot for 6
// times [Site.SettleTime]. Call WaitUntilUp after a command that may restart the node.
//
// Errors: Timeout (after [Timeouts.Boot]), Invalid, NotFound.
func (h Host) WaitUntilUp(ctx context.Context) error {
	node, err := h.resolveNode(ctx)
	if err != nil && lifecycle.KindOf(err).Temporary() { // the inventory may run on the node
		err = lifecycle.Wait(ctx, "the inventory", h.site.pollInterval(), h.site.Timeouts.bootTimeout(),
			func(ctx context.Context) (bool, string, error) {
				node, err = h.resolveNode(ctx)
				return err == nil, "", err
			})
	}
	if err == nil {
		err = newFencedSite(h.site).newSafetyGates(nil).WaitNodeStablyUp(ctx, node, h.site.Timeouts.bootTimeout())
	}
	return lifecycle.Wrap(err, h.Name)
}

// resolveNode returns the node of a host whose site can run commands.
func (h Host) resolveNode(ctx context.Context) (lifecycle.Node, error) {
	if err := cmp.Or(h.checkSiteHasInventory(), h.site.requireTransports(viaExec)); err != nil {
		return lifecycle.Node{}, err
	}
	return h.site.findNode(ctx, h.Name)
}
