package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/ipmi"
)

type doctorCmd struct {
	Site doctorSiteCmd `cmd:"" default:"1" help:"Check all services, nodes and BMCs with the credentials and host keys of the site file."`
	BMC  doctorBMCCmd  `cmd:"" name:"bmc" help:"Find BMCs that accept logins without a password (cipher suite 0)."`
	S3   doctorS3Cmd   `cmd:"" name:"s3" help:"Test the site's S3 service with a small object."`
}

type doctorSiteCmd struct{}

// trial is one check of the site, with its result.
type trial struct {
	What  string `json:"what"` // "boot parameters"
	Node  string `json:"node,omitempty"`
	Field string `json:"field"` // of the site file, where it is set right
	Found string `json:"found"` // "good", or the kind of the error
	Why   string `json:"why,omitempty"`
	try   func(context.Context) error
}

// Run makes all trials at the same time. The trials change nothing.
func (*doctorSiteCmd) Run(ctx context.Context, a *app) error {
	s, err := a.open()
	if err != nil {
		return err
	}
	defer s.Close()
	nodes, unknown := s.NCN.Inventory.Nodes(ctx)
	source := "gateway, credentials"
	if s.File.Gateway == "" {
		source = "kubeconfig, nodes"
	}
	trials := []trial{{What: "inventory", Field: source, try: func(context.Context) error { return unknown }}}
	trials = append(trials, servicesOf(s, nodes)...)
	for _, n := range nodes {
		trials = append(trials,
			trial{What: "ssh", Node: n.Name, Field: "ssh, nodes", try: func(ctx context.Context) error { return logIn(ctx, s, n) }})
		if n.BMC == "" {
			continue
		}
		trials = append(trials,
			trial{What: "bmc", Node: n.Name, Field: "credentials, bmcs, nodes", try: func(ctx context.Context) error {
				_, err := s.NCN.Power.State(ctx, bmcOf(n))
				if err == nil {
					err = power.Permitted(ctx, s.NCN.Power, bmcOf(n))
				}
				return err
			}})
	}
	broken := 0
	rows := [][]string{{"WHAT", "NODE", "FOUND", "SITE FILE", "WHY"}}
	trials = atOnce(trials, func(t trial) trial {
		ctx, cancel := context.WithTimeout(ctx, askTimeout)
		defer cancel()
		t.Found = "good"
		if err := t.try(ctx); err != nil {
			t.Found, t.Why = string(lifecycle.KindOf(err)), reason(err)
		}
		return t
	})
	for _, t := range trials {
		field := "-"
		if t.Why != "" {
			broken++
			field = t.Field
		}
		rows = append(rows, []string{t.What, cmp.Or(t.Node, "-"), t.Found, field, cmp.Or(t.Why, "-")})
	}
	gates := askGates(ctx, s.NCN, nodes)
	if a.Output != "table" {
		err = a.data(map[string]any{"cluster": s.File.Cluster, "trials": trials, "gates": slices.Concat(gates...)})
	} else {
		table(a.stdout, rows, a.states)
		a.showGates(gates)
	}
	if err != nil || broken == 0 {
		return err
	}
	return failed("doctor", fmt.Errorf("%d of %d checks failed; the table names the fields of the site file to correct", broken, len(trials)), a.command("doctor"))
}

// servicesOf returns the trials of the site's services.
func servicesOf(s *site.Site, nodes []lifecycle.Node) []trial {
	list := []trial{
		{What: "boot parameters", Field: "gateway, credentials", try: func(ctx context.Context) error {
			_, err := s.NCN.BSS.Get(ctx, bss.Global)
			return err
		}},
		{What: "projection", Field: "gateway, credentials", try: func(ctx context.Context) error {
			_, err := s.NCN.CPS.Projectors(ctx)
			return err
		}},
		{What: "kubernetes", Field: "kubeconfig", try: func(ctx context.Context) error {
			_, err := s.NCN.Kube.Nodes(ctx)
			return err
		}},
		{What: "backups", Field: "backups, s3", try: func(ctx context.Context) error {
			_, err := s.NCN.Backups.List(ctx, "ncn-backups/doctor/")
			return err
		}},
		{What: "journal", Field: "journal", try: func(ctx context.Context) error {
			_, err := s.Journal.Find(ctx, lifecycle.Query{Open: true})
			return err
		}},
	}
	absent := map[string]bool{"boot parameters": s.NCN.BSS == nil, "projection": s.NCN.CPS == nil, "backups": s.NCN.Backups == nil}
	list = slices.DeleteFunc(list, func(t trial) bool { return absent[t.What] })
	if s.NCN.Etcd != nil {
		list = append(list, trial{What: "etcd", Field: "etcd, credentials", try: func(ctx context.Context) error {
			_, err := s.NCN.Etcd.Members(ctx)
			return err
		}})
	}
	for _, n := range nodes {
		if n.Role == lifecycle.Worker && s.NCN.CFS != nil {
			return append(list, trial{What: "configuration", Field: "gateway, credentials", try: func(ctx context.Context) error {
				_, err := s.NCN.CFS.Component(ctx, n.XName)
				return err
			}})
		}
	}
	return list
}

// logIn logs in on a node and runs a command. logIn returns an error if the node refuses the login, shows an unknown host key,
// or has another xname than in the inventory.
func logIn(ctx context.Context, s *site.Site, n lifecycle.Node) error {
	if n.XName == "" {
		return checkPlainLogin(ctx, s, n)
	}
	out, err := s.NCN.Exec.Run(ctx, n, lifecycle.Command{Name: "ncn.inspect", Script: ncn.Scripts()["ncn.inspect"]})
	if err == nil && !strings.Contains("\n"+string(out.Stdout), "\nxname "+n.XName+"\n") {
		err = lifecycle.Errorf(lifecycle.Precondition, "", n.Name, "another machine answers; the inventory has %s here", n.XName)
	}
	return err
}

// checkPlainLogin checks that commands run as root, on the machine whose boot ID Kubernetes has.
func checkPlainLogin(ctx context.Context, s *site.Site, n lifecycle.Node) error {
	const script = `cat /proc/sys/kernel/random/boot_id; [ -w /etc ] || [ -w /run ] || echo unprivileged`
	out, err := s.NCN.Exec.Run(ctx, n, lifecycle.Command{Name: "ncnctl.login", Script: script, Reads: true})
	if err != nil {
		return err
	}
	boot, unprivileged, _ := strings.Cut(string(out.Stdout), "\n")
	if unprivileged != "" {
		return lifecycle.Errorf(lifecycle.Denied, "", n.Name, "commands do not run as root: set ssh.sudo")
	}
	known, err := s.NCN.Kube.Node(ctx, n.Name)
	if err == nil && known.BootID != boot {
		err = lifecycle.Errorf(lifecycle.Precondition, "", n.Name, "Kubernetes has another boot ID: check the address and the kubelet")
	}
	return err
}

type doctorBMCCmd struct {
	Hosts []string `arg:"" optional:"" help:"Names of the nodes. Default: all."`
}

// finding is the result of the check of one BMC.
type finding struct {
	Node  string `json:"node"`
	BMC   string `json:"bmc"`
	Open  bool   `json:"open"` // to anybody who knows a user's name
	Found string `json:"found"`
}

// Run asks all BMCs at the same time. Run sends no password.
func (c *doctorBMCCmd) Run(ctx context.Context, a *app) error {
	s, err := a.open()
	if err != nil {
		return err
	}
	defer s.Close()
	nodes, err := nodesOf(ctx, s, c.Hosts)
	if err != nil {
		return failed("doctor bmc", err)
	}
	all := atOnce(nodes, func(n lifecycle.Node) finding {
		if n.BMC == "" {
			return finding{Node: n.Name, Found: noBMC}
		}
		suites, err := ipmi.Probe(ctx, n.BMC)
		if err != nil {
			return finding{Node: n.Name, BMC: n.BMC, Found: reason(err)}
		}
		return finding{Node: n.Name, BMC: n.BMC, Open: suites.Zero, Found: suites.String()}
	})
	rows := [][]string{{"NODE", "BMC", "FINDING"}}
	var open []string
	for _, f := range all {
		if f.Open {
			open = append(open, f.Node)
		}
		rows = append(rows, []string{f.Node, f.BMC, f.Found})
	}
	if a.Output != "table" {
		err = a.data(map[string]any{"cluster": s.File.Cluster, "bmcs": all})
	} else {
		table(a.stdout, rows, nil)
	}
	if len(open) > 0 {
		err = errors.Join(err, fmt.Errorf("the BMCs of %s accept cipher suite 0: disable it in their own tool", strings.Join(open, ", ")))
	}
	return failed("doctor bmc", err)
}

type doctorS3Cmd struct{}

// Run tries the functions of the S3 service that backups need.
func (*doctorS3Cmd) Run(ctx context.Context, a *app) error {
	s, err := a.openWithBackups()
	if err != nil {
		return err
	}
	defer s.Close()
	if s.S3 == nil {
		return failed("doctor s3", refuse("", "the site file has no s3: backups are kept in the directory %s", s.File.Backups))
	}
	return failed("doctor s3", backup.CheckStore(ctx, s.S3))
}
