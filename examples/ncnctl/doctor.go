package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/examples/internal/advice"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/journal/etcdjournal"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

// requestTimeout limits each request of a command that changes nothing.
const requestTimeout = 30 * time.Second

// The gates. A healthy cluster passes all but gateSafeToDisrupt for every node.
const (
	gateSafeToDisrupt = "may go down"
	gateBootable      = "can return"
	gatePrerequisites = "prerequisites"
	gateHealthy       = "healthy"
)

// gatewayKeys are the keys of the site file that every service behind the gateway depends on.
const gatewayKeys = "gateway, ca, secrets"

// errAbsent is returned by the check of an optional service that the site does not have.
var errAbsent = errors.New("absent")

// doctorWarning is returned by a check that passes but has found something to improve.
type doctorWarning string

func (w doctorWarning) Error() string { return string(w) }

type doctorCmd struct {
	Write bool `help:"Also write, read and delete a small object in the backup store."`

	TrustHostKeys string `placeholder:"DIGEST" help:"Save the unknown host keys that doctor listed with this digest."`

	Image        imageFlag `placeholder:"PATH:VERSION" help:"Check the prerequisites of an upgrade to this image."`
	WorkerImage  imageFlag `placeholder:"PATH:VERSION" help:"Image for workers. Default: that of --image."`
	StorageImage imageFlag `placeholder:"PATH:VERSION" help:"Image for storage nodes. --image does not apply."`

	Configuration        string `placeholder:"NAME" help:"CFS configuration of that upgrade."`
	StorageConfiguration string `placeholder:"NAME" help:"Overrides --configuration for storage nodes."`

	Waive map[string]string `placeholder:"CHECK=REASON" mapsep:"none" help:"Skip a check by name, as a job would."`
}

// doctorCheck is one check of the site, with its result.
type doctorCheck struct {
	Name   string `json:"name"`
	Node   string `json:"node,omitempty"`
	Field  string `json:"field,omitempty"` // the site file keys that can fix a failure
	Status string `json:"status"`          // good, down, absent, warning or an error kind; for gates: yes, no, unknown
	Reason string `json:"reason,omitempty"`
	run    func(context.Context) error
	err    error // returned by run
}

// hasFailed reports whether a check has found a fault that the site file may fix. It is false for
// gates.
func (c doctorCheck) hasFailed() bool {
	return c.Field != "" && !slices.Contains([]string{"good", "down", "absent", "warning"}, c.Status)
}

// Help says what the exit code means.
func (*doctorCmd) Help() string {
	return "The exit code is 1 if a check fails, a node is unhealthy, or a node is not ready for a reinstall. " +
		"The checks are the same as in a dry run of reboot, maintain and upgrade. " +
		"A node whose loss the cluster cannot tolerate, such as one of two masters, is not a failure."
}

// Run runs all checks and evaluates the gates for each node.
func (c *doctorCmd) Run(ctx context.Context, a *app, s *site.Site) error {
	upgrade := ncn.Spec{
		Op: ncn.OpUpgrade, Hosts: []string{"any"}, Role: ncn.AnyRole,
		Image: c.Image.value, WorkerImage: c.WorkerImage.value, StorageImage: c.StorageImage.value,
		Configuration: c.Configuration, StorageConfiguration: c.StorageConfiguration, Waive: c.Waive,
	}
	if err := upgrade.Check(); err != nil {
		return err
	}
	namesUpgrade := cmp.Or(upgrade.Image, upgrade.WorkerImage, upgrade.StorageImage) != nil ||
		c.Configuration+c.StorageConfiguration != ""
	if namesUpgrade && s.NCN.Installer == nil {
		return lifecycle.Invalid.Errorf("the site has no installer for an upgrade; leave out images and configurations")
	}
	if checkSpec := s.NCN.Platform.CheckSpec; checkSpec != nil {
		if err := checkSpec(upgrade); err != nil {
			return err
		}
	}

	nodes, inventoryErr := s.NCN.Inventory.Nodes(ctx)
	if len(c.Waive) > 0 && len(nodes) > 0 { // only a job knows the names that can be waived
		spec := ncn.Spec{Op: ncn.OpValidate, Hosts: []string{nodes[0].Name}, Waive: c.Waive}
		if _, err := s.Jobs().Preview(ctx, spec, job.SkipSteps()); errors.Is(err, lifecycle.Invalid) {
			return err
		}
	}

	if c.TrustHostKeys != "" && inventoryErr == nil {
		if err := c.trustHostKeys(ctx, a, s, nodes); err != nil {
			return err
		}
	}

	inventory := doctorCheck{Name: "inventory", Field: gatewayKeys}
	inventory.run = func(context.Context) error { return inventoryErr }
	if s.NCN.Kube == nil {
		inventory.Field = "nodes"
	} else if s.File.Gateway == "" {
		inventory.Field = "kubeconfig, nodes"
	}
	checks := slices.Concat([]doctorCheck{inventory}, c.listServiceChecks(s, nodes), c.listNodeChecks(s, nodes))
	runChecksConcurrently(ctx, checks, verdictForErrorKind)
	if s.NCN.Platform.Tests != nil && s.NCN.Credentials != nil {
		checks = append(checks, checkSwitchPasswordExists(ctx, s))
	}

	unknownHosts, otherChecks := splitUnknownHosts(checks)
	trusted := slices.DeleteFunc(slices.Clone(nodes), func(n lifecycle.Node) bool {
		return slices.ContainsFunc(unknownHosts, func(h unknownHost) bool { return h.node == n.Name })
	})
	gates := []doctorCheck{}
	if slices.ContainsFunc(checks, func(c doctorCheck) bool { return c.Name == "ssh" && c.Status == "good" }) {
		gates = listNodeGateChecks(s.NCN, trusted, upgrade) // without a login, each gate would blame the nodes
	}
	runChecksConcurrently(ctx, gates, func(kind lifecycle.Kind) string {
		return cmp.Or(map[lifecycle.Kind]string{"": "yes", lifecycle.Precondition: "no"}[kind], "unknown")
	})

	failures := 0
	for _, c := range checks {
		if c.hasFailed() {
			failures++
		}
	}
	err := a.printInOutputFormat(map[string]any{"cluster": s.File.Cluster, "checks": checks, "gates": gates}, func() {
		a.printCheckTable(checks)
		a.printGateTable(gates)
		a.printCheckReasons(slices.Concat(gates, otherChecks)) // failed checks come last, to stay on the screen
		a.printUnknownHosts(unknownHosts, s.File.SSH.KnownHosts)
	})
	if err != nil {
		return err
	}

	if failures > 0 {
		err = fmt.Errorf("%d of %d checks failed", failures, len(checks))
		help := advice.NextRetry(a.formatCommandWithout([]string{trustFlag}), afterFixingCause)
		if len(unknownHosts) > 0 {
			help = a.suggestTrustingHosts(unknownHosts)
		}
		if slices.ContainsFunc(checks, func(c doctorCheck) bool { return errors.Is(c.err, ncn.ErrNewBackupStore) }) {
			help.Next = slices.Insert(help.Next, 0, a.suggestInitStore())
		}
		return &commandError{err: err, help: help}
	}

	var unhealthy, next []string
	for _, c := range slices.Concat(checks, gates) {
		failsHealthGate := c.Name == gateHealthy && c.Status != "yes"
		isUnhealthy := c.Status == "down" || failsHealthGate
		if isUnhealthy && !slices.Contains(unhealthy, c.Node) {
			unhealthy = append(unhealthy, c.Node)
			next = append(next, a.formatNcnctlCommand("show", c.Node))
		}
	}
	if len(unhealthy) == 0 {
		return a.missingPrerequisitesError(gates, nodes)
	}
	err = fmt.Errorf("%d of %d nodes are unhealthy: %s", len(unhealthy), len(nodes), joinFirstNames(unhealthy))
	const maxAdvised = 3
	return errorWithAdvice(err, next[:min(len(next), maxAdvised)]...)
}

// missingPrerequisitesError returns an error if a node is missing a prerequisite, or if that is
// unknown.
func (a *app) missingPrerequisitesError(gates []doctorCheck, nodes []lifecycle.Node) error {
	var affected []string
	for _, g := range gates {
		// No quorum needs a standalone host, so a "no" means that something is wrong with it.
		isStandalone := slices.ContainsFunc(nodes, func(n lifecycle.Node) bool {
			return n.Name == g.Node && n.Role == lifecycle.Standalone
		})
		isOnlyIndispensable := g.Name == gateSafeToDisrupt && g.Status == "no" && !isStandalone &&
			!errors.As(g.err, new(*ncn.CheckError))
		if g.Status != "yes" && !isOnlyIndispensable && !slices.Contains(affected, g.Node) {
			affected = append(affected, g.Node)
		}
	}
	if len(affected) == 0 {
		return nil
	}
	err := fmt.Errorf("%d of %d nodes are missing a prerequisite: %s", len(affected), len(nodes),
		joinFirstNames(affected))
	return &commandError{err: err, help: advice.NextRetry(a.formatOriginalCommand(), afterFixingCause)}
}

// checkSwitchPasswordExists looks up the switch password that a worker test needs. A missing
// password is not a failure, because in later CSM releases the test reads it from Vault.
func checkSwitchPasswordExists(ctx context.Context, s *site.Site) doctorCheck {
	lookUp := func(ctx context.Context) error {
		return discardValue(s.NCN.Credentials.Credential(ctx, csm.SwitchAdmin))
	}
	checks := []doctorCheck{{Name: "switch password", Field: "secrets", run: withRequestTimeout(lookUp)}}
	runChecksConcurrently(ctx, checks, verdictForErrorKind)
	c := checks[0]
	if c.Status == string(lifecycle.NotFound) {
		c.Status, c.Reason = "absent", "in older releases of CSM, a worker fails its BGP test without the "+
			"credential "+csm.SwitchAdmin
	}
	return c
}

func verdictForErrorKind(kind lifecycle.Kind) string { return cmp.Or(string(kind), "good") }

// runChecksConcurrently runs the checks in parallel and fills in their results.
func runChecksConcurrently(ctx context.Context, checks []doctorCheck, verdict func(lifecycle.Kind) string) {
	var group errgroup.Group
	group.SetLimit(32)
	for i := range checks {
		group.Go(func() error {
			err := checks[i].run(ctx)
			checks[i].err = err
			checks[i].Status = verdict(lifecycle.KindOf(err))
			if errors.Is(err, errAbsent) {
				checks[i].Status = "absent"
			} else if w, ok := errors.AsType[doctorWarning](err); ok {
				checks[i].Status, checks[i].Reason = "warning", string(w)
			} else if errors.Is(err, ncn.ErrNodeDown) {
				checks[i].Status, checks[i].Field, checks[i].Reason = "down", "", formatCause(err, checks[i].Node)
			} else if err != nil {
				checks[i].Reason = formatCause(err, checks[i].Node)
			}
			return nil
		})
	}
	_ = group.Wait() // the errors are in the checks
}

// withRequestTimeout limits a check that makes a single request. The gates set their own timeouts.
func withRequestTimeout(run func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		return run(ctx)
	}
}

func discardValue[T any](_ T, err error) error { return err }

func (c *doctorCmd) listServiceChecks(s *site.Site, nodes []lifecycle.Node) (checks []doctorCheck) {
	add := func(isConfigured bool, what, field string, run func(context.Context) error) {
		if isConfigured {
			checks = append(checks, doctorCheck{Name: what, Field: field, run: withRequestTimeout(run)})
		}
	}

	n := s.NCN
	worker := slices.IndexFunc(nodes, func(n lifecycle.Node) bool { return n.Role == lifecycle.Worker })
	add(s.CSM.BSS != nil, "boot parameters", gatewayKeys, func(ctx context.Context) error {
		return discardValue(s.CSM.BSS.Get(ctx, bss.Global))
	})
	add(s.CSM.CPS != nil, "projection", gatewayKeys, func(ctx context.Context) error {
		if _, err := s.CSM.CPS.Projectors(ctx); !errors.Is(err, lifecycle.NotFound) {
			return err
		}
		return errAbsent // CPS is not part of CSM
	})
	add(s.CSM.CFS != nil && worker >= 0, "configuration", gatewayKeys, func(ctx context.Context) error {
		return discardValue(s.CSM.CFS.Component(ctx, nodes[worker].XName))
	})
	add(s.File.HasKubernetes(), "kubernetes", "kubeconfig", func(ctx context.Context) error {
		return checkKubernetesNodes(ctx, s)
	})
	add(n.Kube != nil, "locks", "kubeconfig", n.CheckLockPermissions)
	add(n.LockFile != "", "locks", "journal", n.CheckLockPermissions)
	add(n.Kube != nil, "probe pod", "kubeconfig", func(ctx context.Context) error {
		return checkProbePod(ctx, n, nodes)
	})
	add(s.Compute.WLM != nil, "slurm", "slurm, compute", func(ctx context.Context) error { return checkSlurm(ctx, s) })
	add(n.Etcd != nil, "etcd", "etcd, secrets", func(ctx context.Context) error {
		return discardValue(n.Etcd.Members(ctx))
	})
	add(n.Backups != nil, "backups", "backups, s3, backupStoreID, secrets", func(ctx context.Context) error {
		return checkBackupStore(ctx, n, c.Write)
	})
	add(s.File.Installer != nil && s.File.Installer.Netboot != nil, "netboot", "installer.netboot",
		func(ctx context.Context) error { return checkNetbootFiles(ctx, s) })
	add(s.File.Encrypt != nil, "backup key", "encrypt, secrets", func(ctx context.Context) error {
		return checkBackupKey(ctx, n.Backups.Sealer())
	})
	add(true, "journal", "journal, journalEtcd", func(ctx context.Context) error {
		return discardValue(s.Journal.Find(ctx, journal.Query{Open: true}))
	})
	shared, isEtcd := s.Journal.(*etcdjournal.Journal)
	add(isEtcd, "journal quota", "keep", func(ctx context.Context) error {
		size, quota, err := shared.SizeAndQuota(ctx)
		if err == nil && size > quota/2 {
			err = lifecycle.Precondition.Errorf("etcd uses %d of %d MiB; compact and defragment", size>>20, quota>>20)
		}
		return err
	})
	return checks
}

// checkKubernetesNodes lists the Nodes, and warns of those that a static inventory omits.
func checkKubernetesNodes(ctx context.Context, s *site.Site) error {
	registered, err := s.NCN.Kube.Nodes(ctx)
	if err != nil {
		return err
	}
	var missing []string
	for _, n := range registered {
		if _, isListed := s.File.Nodes[n.Name]; !isListed && s.File.Inventory == site.FromFile {
			missing = append(missing, n.Name)
		}
	}
	if len(missing) > 0 {
		return doctorWarning("--all leaves out these Kubernetes nodes until you add them to the site file: " +
			strings.Join(missing, ", "))
	}
	return nil
}

// checkBackupKey encrypts an empty archive in memory, and checks that the private key decrypts it.
func checkBackupKey(ctx context.Context, sealer backup.Sealer) error {
	var archive bytes.Buffer
	w, sealing, err := sealer.Seal(ctx, &archive)
	if err != nil {
		return err
	}
	if err := w.Close(); err != nil {
		return err
	}
	return discardValue(sealer.Open(ctx, &archive, sealing))
}

// checkNetbootFiles returns the first severe finding, or else the first finding as a warning.
func checkNetbootFiles(ctx context.Context, s *site.Site) error {
	findings, err := s.LintNetboot(ctx)
	if err != nil {
		return err
	}
	if len(findings) == 0 {
		return nil
	}
	if i := slices.IndexFunc(findings, func(f bootsrv.Finding) bool { return f.Severe }); i >= 0 {
		return lifecycle.Invalid.Errorf("%s", findings[i])
	}
	return doctorWarning(findings[0].String())
}

func (c *doctorCmd) listNodeChecks(s *site.Site, nodes []lifecycle.Node) (checks []doctorCheck) {
	for _, n := range nodes {
		add := func(what, field string, check func(context.Context, ncn.Host) error) {
			run := func(ctx context.Context) error { return check(ctx, s.NCN.Host(n.Name)) }
			checks = append(checks, doctorCheck{Name: what, Node: n.Name, Field: field, run: run})
		}
		add("ssh", "ssh, nodes", ncn.CheckLogin)
		if n.BMC != "" {
			add("bmc", "bmcs, nodes, secrets", ncn.CheckBMC)
		}
	}
	return checks
}

// listNodeGateChecks returns the gates of each node. Only a site with an installer can be
// upgraded, and never its standalone hosts.
func listNodeGateChecks(s *ncn.Site, nodes []lifecycle.Node, upgrade ncn.Spec) (gates []doctorCheck) {
	withoutTests := ncn.Spec{Waive: ncn.Waivers{}}
	maps.Copy(withoutTests.Waive, upgrade.Waive)
	if s.Platform.Tests != nil && s.Installer != nil {
		const reason = "the prerequisites have the same suites"
		maps.Copy(withoutTests.Waive, ncn.Waivers{"validate-before": reason, "validate": reason})
	}

	for _, n := range nodes {
		h := s.Host(n.Name)
		add := func(what string, run func(context.Context) error) {
			gates = append(gates, doctorCheck{Name: what, Node: n.Name, run: run})
		}

		add(gateSafeToDisrupt, func(ctx context.Context) error { return ncn.CheckSafeToDisrupt(ctx, h, withoutTests) })
		if s.Installer != nil && n.Role != lifecycle.Standalone {
			image := ncn.Spec{Image: upgrade.ImageFor(n.Role)}
			rest := ncn.Spec{Configuration: upgrade.ConfigurationFor(n.Role), Waive: upgrade.Waive}
			add(gateBootable, func(ctx context.Context) error { return ncn.CheckBootable(ctx, h, image) })
			add(gatePrerequisites, func(ctx context.Context) error {
				return ncn.CheckPrerequisites(ctx, h, image, rest)
			})
		}
		add(gateHealthy, func(ctx context.Context) error {
			if !n.Role.InKubernetes() {
				return ncn.CheckHealthy(ctx, h, withoutTests)
			}
			if known, _ := s.Kube.Node(ctx, n.Name); known.Unschedulable { // the prerequisites exempt such a node
				return ncn.CheckHealthy(ctx, h, ncn.Spec{Waive: upgrade.Waive})
			}
			return ncn.CheckHealthy(ctx, h, withoutTests)
		})
	}
	return gates
}

// printCheckTable prints one row for all nodes that have the same result, or with -o wide, one row
// for each node.
func (a *app) printCheckTable(checks []doctorCheck) {
	checks = slices.Concat(groupInOrder(checks, func(c doctorCheck) string { return c.Name })...)
	groups := groupChecksByResult(checks)
	if a.isWide() {
		groups = slices.Collect(slices.Chunk(checks, 1))
	}

	rows := [][]string{{"CHECK", "NODES", "STATUS", "ERROR"}}
	for _, same := range groups {
		c := same[0]
		nodes, kind := c.Node, ""
		if len(same) > 1 {
			nodes = fmt.Sprintf("%d nodes", len(same))
		}
		if c.hasFailed() {
			kind = c.Status
		}
		rows = append(rows, []string{c.Name, nodes, c.labelStatus(), kind})
	}
	a.printListing(rows)
}

func groupChecksByResult(checks []doctorCheck) [][]doctorCheck {
	return groupInOrder(checks, func(c doctorCheck) [2]string { return [2]string{c.Name, c.Status} })
}

func (c doctorCheck) labelStatus() string {
	if c.hasFailed() {
		return "FAILED"
	}
	return c.Status
}

// printGateTable prints a row for each node, and a column for each gate.
func (a *app) printGateTable(gates []doctorCheck) {
	if len(gates) == 0 {
		return
	}
	names := slices.DeleteFunc([]string{gateSafeToDisrupt, gateBootable, gatePrerequisites, gateHealthy},
		func(name string) bool {
			return !slices.ContainsFunc(gates, func(g doctorCheck) bool { return g.Name == name })
		})
	rows := [][]string{{"NODE"}}
	for _, name := range names {
		rows[0] = append(rows[0], strings.ToUpper(name))
	}
	for _, nodeGates := range groupInOrder(gates, func(g doctorCheck) string { return g.Node }) {
		statuses := make([]string, len(names))
		for _, g := range nodeGates {
			statuses[slices.Index(names, g.Name)] = g.Status
		}
		rows = append(rows, append([]string{nodeGates[0].Node}, statuses...))
	}
	a.stdout.printBlankLine()
	a.printListing(rows)
}

// printCheckReasons prints each distinct reason once, below the checks and nodes that it explains.
func (a *app) printCheckReasons(checks []doctorCheck) {
	for _, sameReason := range groupInOrder(checks, func(c doctorCheck) string { return c.Reason }) {
		if sameReason[0].Reason == "" {
			continue
		}
		a.stdout.printBlankLine()
		var keys []string
		for _, same := range groupChecksByResult(sameReason) {
			c := same[0]
			var nodes []string
			for _, c := range same {
				nodes = append(nodes, c.Node)
			}
			a.stdout.printf("%s", joinNonEmpty(" for ", c.Name+": "+c.labelStatus(), strings.Join(nodes, ", ")))
			for key := range strings.SplitSeq(c.Field, ", ") {
				if c.hasFailed() && !slices.Contains(keys, key) {
					keys = append(keys, key)
				}
			}
		}
		printReasonWithCommands(a.stdout, sameReason[0].Reason)
		a.stdout.printField("  Site file keys to check", strings.Join(keys, ", "))
	}
}

// printReasonWithCommands prints an indented reason. On a terminal, each command in backquotes gets
// its own line, because wrapping would break it.
func printReasonWithCommands(w *console, reason string) {
	parts := strings.Split(reason, "`")
	if w.width() == 0 || len(parts)%2 == 0 {
		parts = []string{reason}
	}
	for i, part := range parts {
		if isCommand := i%2 == 1; isCommand {
			w.printCommand("  " + part)
		} else if text := strings.TrimLeft(part, " ,;"); text != "" {
			w.printParagraph("  %s", strings.TrimSpace(text))
		}
	}
}
