// Package site reads a site file, and makes the transports that ncn's verbs need from the site file. Package site only puts
// parts of the library together, so a program with another configuration can do the same by itself.
//
//	s, err := site.Load("site.yaml")
//	defer s.Close()
//	err = ncn.Backup(ctx, s.NCN.Host("ncn-w001"))
package site

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup/s3store"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/etcd/etcdv3"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube/kubeclient"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/csm"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/ipmi"
	"github.com/ncnkit/lifecycle/power/redfish"
)

// File is the content of a site file. Relative paths in a site file start at the directory of the site file,
// and paths that begin with ~/ at the user's home directory.
// A cluster without Cray services needs only cluster, inventory, kubeconfig, ssh and journal.
// A Slurm cluster without management nodes needs only cluster, journal and compute.
type File struct {
	Cluster     string          `json:"cluster"`         // shown before anything is changed
	Gateway     string          `json:"gateway"`         // base URL of the API gateway of Cray services
	Credentials string          `json:"credentials"`     // JSON file: name -> username and password; mode 0600
	Kubeconfig  string          `json:"kubeconfig"`      // of the Kubernetes cluster that masters and workers are nodes of
	Etcd        []string        `json:"etcd,omitempty"`  // client URLs of the masters' etcd; needed for masters with a gateway
	Slurm       string          `json:"slurm,omitempty"` // node that runs scontrol; needed for BOS. Default: this machine
	SSH         SSH             `json:"ssh"`
	Backups     string          `json:"backups"`      // directory; not with s3
	S3          *S3             `json:"s3,omitempty"` // where backups are kept instead
	Journal     string          `json:"journal"`      // directory
	BMCs        BMCs            `json:"bmcs,omitzero"`
	Inventory   Inventory       `json:"inventory,omitempty"` // instead of gateway
	Nodes       map[string]Node `json:"nodes,omitempty"`
	Health      string          `json:"health,omitempty"` // shell command; a node is back only when it ends with status 0 there
	Settle      Duration        `json:"settle,omitzero"`  // see ncn.Site.Settle
	Poll        Duration        `json:"poll,omitzero"`    // how often a wait looks
	Keep        Duration        `json:"keep,omitzero"`    // how long servers of jobs keep the records of ended runs. Default: 2160h
	Maintenance Maintenance     `json:"maintenance,omitzero"`
	Compute     Compute         `json:"compute,omitzero"`
	HSMNodes    HSMNodes        `json:"hsmNodes,omitempty"` // for ncnctl bootsrv serve --hsm

	// A credential is looked up in Credentials, Secrets, Vault and SCSD, in this order. The next
	// source is asked only if one lacks the name. The names are "token" (client and secret for the
	// gateway), "bmc/<xname>", "s3", "age", "switch-admin", and those of package etcdv3.
	Secrets map[string]Secret `json:"secrets,omitempty"` // by the credential's name
	Vault   *Vault            `json:"vault,omitempty"`   // for BMCs
	SCSD    bool              `json:"scsd,omitempty"`    // ask SCSD at the gateway for BMCs

	Retain  *Retain  `json:"retain,omitempty"`  // Default: all backups stay
	Encrypt *Encrypt `json:"encrypt,omitempty"` // Default: backups are not encrypted
}

// S3 is a bucket. The keys for the bucket are the credential "s3".
type S3 struct {
	Endpoint  string `json:"endpoint,omitempty"` // base URL; empty is AWS
	Region    string `json:"region,omitempty"`
	Bucket    string `json:"bucket"`
	Prefix    string `json:"prefix,omitempty"`
	PathStyle bool   `json:"pathStyle,omitempty"`
	PlainHTTP bool   `json:"plainHTTP,omitempty"`
}

// SSH says how programs log in on nodes.
type SSH struct {
	User       string   `json:"user"`             // Default: root
	Sudo       bool     `json:"sudo,omitempty"`   // run all commands under sudo -n
	Key        string   `json:"key"`              // private key file
	KnownHosts string   `json:"knownHosts"`       // known_hosts file
	Timeout    Duration `json:"timeout,omitzero"` // of a login. Default: 10s
	// HostKeys is the source of a reinstalled node's host key: first-boot (default), announced, or ca,
	// which needs a @cert-authority line in KnownHosts.
	HostKeys ncn.HostKeySource `json:"hostKeys,omitempty"`
}

// BMCs says how programs reach the BMCs, and whether they respect the locks in HSM.
type BMCs struct {
	Protocols []Protocol          `json:"protocols,omitempty"` // in the order in which they are tried; ipmi alone when empty
	Pins      map[string][]string `json:"pins,omitempty"`      // of Redfish: xname -> SHA-256 fingerprints of its certificate
	Locks     *Locks              `json:"locks,omitempty"`     // HSM is asked before each command; nobody is without this
}

// Protocol is a protocol that BMCs speak.
type Protocol string

// The protocols.
const (
	IPMI    Protocol = "ipmi"
	Redfish Protocol = "redfish"
)

// Locks names the cases in which a BMC gets a command although HSM has locked the BMC, cannot be asked, or does not know the
// BMC. Each case needs a reason, which [Site.OnOverride] gets.
type Locks struct {
	AllowLocked   string    `json:"allowLocked,omitempty"`  // the reason for sending commands to locked BMCs
	AllowUnasked  string    `json:"allowUnasked,omitempty"` // the reason for sending commands while HSM cannot be asked
	AllowUnlisted *Unlisted `json:"allowUnlisted,omitempty"`
}

// Unlisted are BMCs that HSM does not know.
type Unlisted struct {
	Because string   `json:"because"`
	BMCs    []string `json:"bmcs"` // xnames
}

// Node overrides what the inventory says of one node.
type Node struct {
	Role lifecycle.Role `json:"role,omitempty"` // master or worker; not with gateway
	Addr string         `json:"addr,omitempty"` // for SSH
	BMC  string         `json:"bmc,omitempty"`
	Goss string         `json:"goss,omitempty"` // base URL of all its health checks
}

// Duration is a time.Duration written as "300ms".
type Duration struct{ time.Duration }

// MarshalText writes the duration as time.Duration does.
func (d Duration) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

// UnmarshalText reads what time.ParseDuration reads.
func (d *Duration) UnmarshalText(text []byte) (err error) {
	if d.Duration, err = time.ParseDuration(string(text)); err != nil {
		err = fmt.Errorf("%q is no duration: want one such as 300ms", text)
	}
	return err
}

// Site is the cluster of a site file, with the transports that reach the cluster. Close a Site after use.
type Site struct {
	File    File
	NCN     *ncn.Site
	Compute crus.Session // transports for upgrades of compute nodes
	Journal *journal.Dir
	S3      *s3store.Store // nil unless backups are kept in a bucket

	// OnOverride is called for each command that a BMC gets by one of the exceptions in [Locks]. Set OnOverride before the
	// first command to a BMC. OnOverride may be nil.
	OnOverride func(o power.Override)

	exec   *sshrun.Runner
	tokens lifecycle.TokenSource // for the gateway
}

// Load reads a site file, and returns the site with its transports. Load makes no connection.
// The environment variable LIFECYCLE_NODE sets [ncn.Site.LocalNode].
func Load(path string) (*Site, error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, lifecycle.Errorf(lifecycle.Invalid, "site.Load", "", "%s does not exist", path)
	}
	if err != nil {
		return nil, lifecycle.Errorf(lifecycle.Invalid, "site.Load", "", "the site file: %w", err)
	}
	var f File
	if err := f.read(text); err != nil {
		return nil, lifecycle.Errorf(lifecycle.Invalid, "site.Load", "", "%s: %w", path, err)
	}
	if err := f.check(); err != nil {
		return nil, lifecycle.Errorf(lifecycle.Invalid, "site.Load", "", "%s: %w", path, err)
	}
	dir := filepath.Dir(path)
	for _, p := range f.localPaths() {
		if rest, isInHome := strings.CutPrefix(*p, "~/"); isInHome {
			home, err := os.UserHomeDir()
			if err != nil {
				return nil, lifecycle.Invalid.Errorf("%s: %s: %w", path, *p, err)
			}
			*p = filepath.Join(home, rest)
		} else if *p != "" && !filepath.IsAbs(*p) {
			*p = filepath.Join(dir, *p)
		}
	}
	return f.assemble(), nil
}

// localPaths returns the fields that name files and directories of this machine, by their names in the
// directory of [Site.Move].
func (f *File) localPaths() map[string]*string {
	paths := map[string]*string{
		"credentials.json": &f.Credentials, "kubeconfig": &f.Kubeconfig, "ssh_key": &f.SSH.Key,
		"known_hosts": &f.SSH.KnownHosts, "backups": &f.Backups, "journal": &f.Journal, "downloads": &f.Maintenance.Folder,
	}
	if f.Vault != nil {
		paths["vault_token"], paths["vault_jwt"] = &f.Vault.Token, &f.Vault.JWT
	}
	return paths
}

// read reads the file field by field, so that every error names its field.
func (f *File) read(text []byte) error {
	var fields map[string]any
	if err := yaml.UnmarshalStrict(text, &fields); err != nil {
		return err
	}
	var wrong faults
	for _, name := range slices.Sorted(maps.Keys(fields)) {
		one, err := json.Marshal(map[string]any{name: fields[name]})
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		dec := json.NewDecoder(bytes.NewReader(one))
		dec.DisallowUnknownFields()
		err = dec.Decode(f)
		var value *json.UnmarshalTypeError
		if errors.As(err, &value) && value.Field != "" {
			wrong.add("%s is a %s: want a %s", value.Field, value.Value, value.Type)
		} else if err != nil {
			wrong.add("%s: %s", name, strings.TrimPrefix(err.Error(), "json: "))
		}
	}
	return wrong.err()
}

// faults lists what is wrong with the fields.
type faults []string

func (f *faults) add(format string, args ...any) { *f = append(*f, fmt.Sprintf(format, args...)) }

func (f faults) err() error {
	if len(f) == 0 {
		return nil
	}
	return errors.New(strings.Join(f, "; "))
}

func (f *File) check() error {
	var wrong faults
	for _, field := range []struct{ name, value, want string }{
		{"cluster", f.Cluster, "the cluster's name"},
		{"kubeconfig", f.Kubeconfig, "a file"},
		{"ssh.key", f.SSH.Key, "a private key file"},
		{"ssh.knownHosts", f.SSH.KnownHosts, "a known_hosts file"},
		{"journal", f.Journal, "a directory"},
	} {
		isOptional := f.isComputeOnly() && (field.name == "kubeconfig" || strings.HasPrefix(field.name, "ssh.") && f.Slurm == "")
		if field.value == "" && !isOptional {
			wrong.add("%s is missing: want %s", field.name, field.want)
		}
	}
	if f.Gateway != "" && !isHTTPURL(f.Gateway) {
		wrong.add("gateway is %q: want a URL such as https://api-gw.example", f.Gateway)
	}
	if f.Gateway == "" && f.BMCs.Locks != nil {
		wrong.add("gateway is missing: bmcs.locks needs the base URL of the API gateway")
	}
	f.checkCredentials(&wrong)
	f.checkInventory(&wrong)
	f.checkHSMNodes(&wrong)
	f.checkCompute(&wrong)
	f.Maintenance.checkPlugins(&wrong)
	f.checkBackups(&wrong)
	for _, p := range f.BMCs.Protocols {
		if p != IPMI && p != Redfish {
			wrong.add("bmcs.protocols names %q: want %s or %s", p, IPMI, Redfish)
		}
	}
	if err := f.SSH.HostKeys.Check(); err != nil {
		wrong.add("ssh.hostKeys: %v", err)
	}
	if f.Keep.Duration < 0 {
		wrong.add("keep is %v: want a time such as 2160h", f.Keep)
	}
	return wrong.err()
}

// assemble makes the transports that the file names. The others stay nil.
func (f File) assemble() *Site {
	s := &Site{File: f, Journal: journal.NewDir(f.Journal)}
	s.exec = sshrun.New(sshrun.Config{
		User: cmp.Or(f.SSH.User, "root"), Sudo: f.SSH.Sudo, KeyFile: f.SSH.Key, KnownHosts: f.SSH.KnownHosts,
		Timeout: f.SSH.Timeout.Duration,
	})
	api := kubeclient.Load(kubeclient.Config{Kubeconfig: f.Kubeconfig})
	secrets, tokens := f.newCredentials(api)
	s.tokens = tokens
	s.NCN = &ncn.Site{
		Exec:     s.exec,
		HostKeys: f.SSH.HostKeys,
		Kube:     api,
		// The switches' password, "switch-admin", is needed by one suite of tests.
		Credentials:   secrets,
		Journal:       s.Journal,
		LocalNode:     os.Getenv("LIFECYCLE_NODE"),
		HealthCommand: f.Health,
		Settle:        f.Settle.Duration,
		Poll:          f.Poll.Duration,
	}
	s.addBackups(secrets)
	if len(f.Etcd) > 0 { // https URLs need the credentials etcdv3.ClientCredential and etcdv3.CACredential
		s.NCN.Etcd = etcdv3.New(etcdv3.Config{Endpoints: f.Etcd, Credentials: secrets})
	}
	if f.hasBMCs() {
		s.NCN.Power = f.BMCs.controller(secrets)
	}
	if f.Gateway == "" {
		s.NCN.Inventory = f.newInventory(s.NCN.Kube)
	} else {
		s.addCrayServices()
	}
	s.addCompute()
	return s
}

// addCrayServices makes the transports that go through the gateway.
func (s *Site) addCrayServices() {
	f, tokens := s.File, s.tokens
	nodes := map[string]csm.Override{}
	for name, n := range f.Nodes {
		nodes[name] = csm.Override{Addr: n.Addr, BMC: n.BMC, Goss: n.Goss}
	}
	services := csm.Config{Gateway: f.Gateway, Tokens: tokens, Nodes: nodes}
	s.NCN.Inventory = csm.NewInventory(services)
	s.NCN.Power = s.guard(s.NCN.Power, csm.NewLocks(services))
	s.NCN.BSS = bss.New(bss.Config{URL: f.Gateway + "/apis/bss", Tokens: tokens})
	s.NCN.CFS = csm.NewCFS(services)
	s.NCN.CPS = csm.NewCPS(services)
	s.NCN.IMS = csm.NewIMS(services)
	s.NCN.Checks = csm.NewGoss(services)
}

// controller returns the controller for the site's BMCs. With several protocols, the controller tries the next protocol when
// one does not serve.
func (b BMCs) controller(secrets lifecycle.Credentials) power.Controller {
	var all []power.Controller
	for _, p := range b.Protocols {
		if p == Redfish {
			all = append(all, redfish.New(redfish.Config{Credentials: secrets, Pins: b.Pins}))
		} else {
			all = append(all, ipmi.New(ipmi.Config{Credentials: secrets}))
		}
	}
	switch len(all) {
	case 0:
		return ipmi.New(ipmi.Config{Credentials: secrets})
	case 1:
		return all[0]
	}
	return power.Fallback(all...)
}

// guard returns a controller that asks locks before each command, if the site file says so. Otherwise guard returns ctl.
func (s *Site) guard(ctl power.Controller, locks power.Locks) power.Controller {
	l := s.File.BMCs.Locks
	if l == nil {
		return ctl
	}
	opts := []power.GuardOption{power.OnOverride(func(_ context.Context, o power.Override) error {
		if s.OnOverride != nil {
			s.OnOverride(o)
		}
		return nil
	})}
	if l.AllowLocked != "" {
		opts = append(opts, power.AllowLocked(l.AllowLocked))
	}
	if l.AllowUnasked != "" {
		opts = append(opts, power.AllowUnasked(l.AllowUnasked))
	}
	if u := l.AllowUnlisted; u != nil {
		opts = append(opts, power.AllowUnlisted(u.Because, u.BMCs...))
	}
	return power.Guard(ctl, locks, opts...)
}

// Close closes the SSH connections of the site.
func (s *Site) Close() error {
	if s.exec == nil { // not made by Load
		return nil
	}
	return s.exec.Close()
}
