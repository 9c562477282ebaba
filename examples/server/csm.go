package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup/agecrypt"
	"github.com/ncnkit/lifecycle/backup/dirstore"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/hsmnodes"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/crus/bos"
	"github.com/ncnkit/lifecycle/crus/hsm"
	"github.com/ncnkit/lifecycle/crus/slurm"
	"github.com/ncnkit/lifecycle/etcd/etcdv3"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube/kubeclient"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/csm"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/ipmi"
)

// config is a stand-in for your service's own configuration. To read ncnctl's site file instead,
// call sitefile.Load.
//
//	{"dir": "/var/lib/lifecycle", "gateway": "https://api-gw-service-nmn.local",
//	 "etcd": ["https://ncn-m001:2379"], "slurm": "uan01", "backupStoreID": "...",
//	 "backupRecipient": "age1..."}
type config struct {
	// Dir holds kubeconfig, id_ed25519, known_hosts, boot/, backups/ and journal/. Its
	// credentials.json needs the entries "token", "bmc/XNAME", "age", "etcd-client" and "etcd-ca".
	Dir     string                  `json:"dir"`
	Gateway string                  `json:"gateway"` // URL; for a private CA, set $SSL_CERT_FILE
	Etcd    []string                `json:"etcd"`    // client URLs
	Slurm   string                  `json:"slurm"`   // the node that runs scontrol
	Nodes   map[string]csm.Override `json:"nodes"`   // only for addresses that are not in DNS

	BackupStoreID string `json:"backupStoreID"` // from ncn.Site.InitBackupStore; call that only once
	// BackupRecipient is the public key for the backups. The credential "age" has the private key.
	BackupRecipient string `json:"backupRecipient"`
}

func readConfig(path string) (config, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return config{}, err
	}

	var cfg config
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&cfg); err != nil {
		return config{}, fmt.Errorf("%s is not a valid JSON configuration: %w", path, err)
	}
	if cfg.Dir == "" || cfg.Gateway == "" || len(cfg.Etcd) == 0 || cfg.Slurm == "" || cfg.BackupRecipient == "" {
		return config{}, fmt.Errorf("%s is incomplete: set dir, gateway, etcd, slurm and backupRecipient", path)
	}
	return cfg, nil
}

// connectToCSM returns the real clients for a cluster that runs Cray System Management.
func connectToCSM(ctx context.Context, cfg config) (clients, error) {
	path := func(name string) string { return filepath.Join(cfg.Dir, name) }
	secrets := lifecycle.NewCredentialsFile(path("credentials.json"))
	tokens := csm.NewTokens(csm.TokensConfig{Gateway: cfg.Gateway, Credentials: secrets, Name: "token"})
	cray := csm.Config{Gateway: cfg.Gateway, Tokens: tokens, Nodes: cfg.Nodes}
	ssh := sshrun.New(sshrun.Config{KeyFile: path("id_ed25519"), KnownHosts: path("known_hosts")})
	allowLocked := power.AllowLocked("CSM keeps all management nodes locked") // reservations still apply
	keys := agecrypt.Config{Recipients: []string{cfg.BackupRecipient}, Identities: secrets}

	site := &ncn.Site{
		Exec:        ssh,
		Power:       power.Guard(ipmi.New(ipmi.Config{Credentials: secrets}), csm.NewLocks(cray), allowLocked),
		Kube:        kubeclient.NewFromConfig(kubeclient.Config{Kubeconfig: path("kubeconfig")}),
		Etcd:        etcdv3.New(etcdv3.Config{Endpoints: cfg.Etcd, Credentials: secrets}),
		Backups:     agecrypt.New(dirstore.New(dirstore.Config{Dir: path("backups")}), keys),
		Journal:     journal.NewDir(path("journal")),
		Credentials: secrets,

		BackupStoreID: cfg.BackupStoreID,
	}
	csm.Configure(site, csm.NewServices(cray)) // sets Inventory, Installer and Platform

	hsmURL := cfg.Gateway + "/apis/smd/hsm/v2"
	groups := hsm.New(hsm.Config{URL: hsmURL, Tokens: tokens})
	slurmNode := lifecycle.Node{Name: cfg.Slurm, Addr: cfg.Nodes[cfg.Slurm].Addr}
	compute := crus.Session{
		Groups: groups,
		Boot:   bos.New(bos.Config{URL: cfg.Gateway + "/apis/bos", Tokens: tokens, Inventory: groups}),
		WLM:    slurm.New(slurm.Config{Runner: ssh, Node: slurmNode, Names: groups}),
	}

	// For Ignition configs and passwords, also set the fields that simulate does.
	nodes := hsmnodes.New(hsmnodes.Config{URL: hsmURL, Tokens: tokens, Log: slog.Default()})
	boot := bootsrv.Config{Content: bootsrv.NewDir(path("boot")), Nodes: nodes, Log: slog.Default()}

	// The constructors above do no I/O, so connection errors first appear here.
	if err := nodes.Load(ctx); err != nil {
		return clients{}, err
	}
	go func() { _ = nodes.Run(ctx, time.Minute) }() // logs its own errors
	return clients{site: site, compute: compute, boot: boot}, nil
}
