package guides

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup/agecrypt"
	"github.com/ncnkit/lifecycle/backup/dirstore"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/ignconf"
	"github.com/ncnkit/lifecycle/bootsrv/yamlnodes"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/crus/bos"
	"github.com/ncnkit/lifecycle/crus/hsm"
	"github.com/ncnkit/lifecycle/crus/slurm"
	"github.com/ncnkit/lifecycle/etcd/etcdv3"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube/kubeclient"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/csm"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/ipmi"
	"github.com/ncnkit/lifecycle/rest"
	"github.com/ncnkit/lifecycle/sitefile"
)

// These functions are only compiled. The packages that they call have their own tests.
var _ = []any{runService, newCSMSite, newKubernetesSite, upgradeComputeNodes, serveBootFiles, serveAPI}

func newCSMSite(gateway, backupRecipient string, etcdURLs []string) *ncn.Site {
	secrets := lifecycle.NewCredentialsFile("/etc/lifecycle/credentials.json")
	tokens := csm.NewTokens(csm.TokensConfig{Gateway: gateway, Credentials: secrets, Name: "token"})
	cray := csm.Config{Gateway: gateway, Tokens: tokens}
	keys := agecrypt.Config{Recipients: []string{backupRecipient}, Identities: secrets}

	s := &ncn.Site{
		Exec:    sshrun.New(sshrun.Config{KeyFile: "/root/.ssh/id_rsa", KnownHosts: "/etc/lifecycle/known_hosts"}),
		Power:   power.Guard(ipmi.New(ipmi.Config{Credentials: secrets}), csm.NewLocks(cray)),
		Kube:    kubeclient.NewFromConfig(kubeclient.Config{Kubeconfig: "/etc/kubernetes/admin.conf"}),
		Etcd:    etcdv3.New(etcdv3.Config{Endpoints: etcdURLs, Credentials: secrets}), // only for control-plane nodes
		Backups: agecrypt.New(dirstore.New(dirstore.Config{Dir: "/var/lib/lifecycle/backups"}), keys),
		Journal: journal.NewDir("/var/lib/lifecycle/journal"),
	}
	csm.Configure(s, csm.NewServices(cray)) // sets Inventory, Installer and Platform
	return s
}

func newKubernetesSite() *ncn.Site {
	return &ncn.Site{
		Inventory: lifecycle.StaticInventory{
			{Name: "master1", Role: lifecycle.Master, Addr: "10.0.0.10"},
			{Name: "worker1", Role: lifecycle.Worker, Addr: "10.0.0.11"},
			{Name: "worker2", Role: lifecycle.Worker, Addr: "10.0.0.12"},
		},
		Exec:    sshrun.New(sshrun.Config{KeyFile: "id_ed25519", KnownHosts: "known_hosts"}),
		Kube:    kubeclient.NewFromConfig(kubeclient.Config{Kubeconfig: "kubeconfig"}),
		Journal: journal.NewDir("/var/lib/lifecycle/journal"),
	}
}

func runWithSite(siteFile string) error {
	loaded, err := sitefile.Load(siteFile)
	if err != nil {
		return err
	}
	defer loaded.Close()
	s := loaded.NCN // the *ncn.Site

	s.Observer = func(e lifecycle.Event) { fmt.Println(e) }
	return rebootNode(context.Background(), s, "worker1", "ticket-42")
}

func rebootNode(ctx context.Context, s *ncn.Site, name, ticket string) error {
	return ncn.Reboot(ctx, s.Host(name), ncn.WithID(ticket))
}

func submitReboots(ctx context.Context, jobs *job.Service, nodes []string, ticket string) (id string, err error) {
	spec := ncn.Spec{Op: ncn.OpReboot, Hosts: nodes, Policy: rollout.Policy{Canary: 1, MaxConcurrent: 2}}
	return jobs.Submit(ctx, spec, job.WithID(ticket))
}

func watchJob(ctx context.Context, jobs *job.Service, id string) error {
	return jobs.Watch(ctx, id, func(status job.Status) error {
		fmt.Printf("%s is %s:", status.ID, status.State)
		for _, host := range status.Hosts {
			fmt.Printf(" %s=%s", host.Name, host.State)
		}
		fmt.Println()
		return status.Err()
	})
}

func serveJobs(jobs *job.Service) error {
	ctx, interrupts, done := lifecycle.StopOnInterrupt(context.Background())
	defer done()
	return jobs.With(interrupts.Option()).Serve(ctx)
}

func runService(s *ncn.Site) error {
	jobs := job.New(s.Journal, ncn.Kind(s))
	go func() { // stands in for a request handler
		ctx := context.Background()
		id, err := submitReboots(ctx, jobs, []string{"worker1", "worker2", "worker3"}, "ticket-43")
		if err == nil {
			err = watchJob(ctx, jobs, id)
		}
		if err != nil {
			log.Print(err)
		}
	}()
	return serveJobs(jobs)
}

func rebuildWithRetries(ctx context.Context, s *ncn.Site, name, ticket string) error {
	for {
		err := rebuildOnce(ctx, s, name, ticket)
		if !lifecycle.KindOf(err).Temporary() {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(time.Minute):
		}
	}
}

func rebuildOnce(ctx context.Context, s *ncn.Site, name, ticket string) error {
	return ncn.Rebuild(ctx, s.Host(name), ncn.Worker, ncn.WithID(ticket))
}

func rebuildWorkers(ctx context.Context, jobs *job.Service, hosts []string) error {
	spec := ncn.Spec{Op: ncn.OpRebuild, Hosts: hosts, Role: ncn.Worker}
	spec.Policy = rollout.Policy{Canary: 1, MaxConcurrent: 2}
	preview, err := jobs.Preview(ctx, spec) // plans each node once, and changes nothing
	if err != nil {
		return err
	}
	if err := preview.Err(); err != nil {
		return err // for example, a node would fail its preflight checks
	}

	for _, n := range ncn.PreviewDetailsOf(preview).Nodes {
		fmt.Println(n.Node, "loses", len(n.Erases)+len(n.ErasesAtBoot), "disks")
	}
	return jobs.Run(ctx, preview.Spec) // the job refuses to erase any other disk
}

func upgradeComputeNodes(ctx context.Context, gateway string, tokens lifecycle.TokenSource, ticket string) error {
	groups := hsm.New(hsm.Config{URL: gateway + "/apis/smd/hsm/v2", Tokens: tokens})
	return crus.Run(ctx, crus.Session{
		Spec: crus.Spec{
			StartingLabel: "to-upgrade", UpgradingLabel: "upgrading", FailedLabel: "failed",
			UpgradeStepSize: 30, UpgradeTemplateID: "cos-2.5",
		},
		ID:      ticket,
		Journal: journal.NewDir("/var/lib/lifecycle/journal"),
		Groups:  groups,
		Boot:    bos.New(bos.Config{URL: gateway + "/apis/bos", Tokens: tokens, Inventory: groups}),
		WLM:     slurm.New(slurm.Config{Names: groups}), // runs scontrol on this machine
	})
}

func serveBootFiles(ctx context.Context) error {
	nodes := yamlnodes.New(yamlnodes.Config{Dir: "/etc/bootsrv/nodes"})
	if err := nodes.Load(ctx); err != nil {
		return err
	}
	go func() { _ = nodes.Run(ctx, 2*time.Second) }() // reloads changed files

	server := bootsrv.New(bootsrv.Config{
		Content:  bootsrv.NewDir("/var/lib/bootsrv"),
		Nodes:    nodes,
		Ignition: ignconf.New(ignconf.Config{}),
	})
	return errors.Join(server.HTTPServer(":80").ListenAndServe(), server.Close(ctx))
}

type authorizer = func(*http.Request) (rest.Caller, error)

func serveAPI(ctx context.Context, mux *http.ServeMux, site *ncn.Site, auth authorizer) error {
	jobs := job.New(site.Journal, ncn.Kind(site))
	server := rest.New(rest.Config{Site: site, Jobs: jobs, BasePath: "/lifecycle", Authorize: auth})
	mux.Handle("/lifecycle/", http.StripPrefix("/lifecycle", server.Handler()))
	return server.Serve(ctx) // runs the jobs until ctx ends
}

func TestRebootNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 3})

		require.NoError(t, rebootNode(t.Context(), cluster.Site(), "worker1", "ticket-1"))

		require.Equal(t, 2, cluster.Machine("worker1").BootCount(), "rebooted exactly once")
	})
}

func TestServiceGuideOnTheLab(t *testing.T) {
	level.SkipIfQuick(t, "waits for nodes in real time")

	l, err := lab.Start(t.Context(), lab.Config{Dir: t.TempDir(), Kubeadm: true, Speed: 300})
	require.NoError(t, err)
	defer l.Close()
	before := l.Cluster().Machine("worker1").BootID()

	require.NoError(t, runWithSite(l.SiteFile()))
	require.NotEqual(t, before, l.Cluster().Machine("worker1").BootID())

	loaded, err := sitefile.Load(l.SiteFile())
	require.NoError(t, err)
	defer loaded.Close()
	jobs := job.New(loaded.NCN.Journal, ncn.Kind(loaded.NCN))
	require.NoError(t, rebuildWorkers(t.Context(), jobs, []string{"worker2"}))
	require.Equal(t, 2, l.Cluster().Machine("worker2").Generation())
	require.Empty(t, l.Violations())
}

func TestSubmittedJobIsServed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newKubeadmCluster(t).Site()
		jobs := job.New(site.Journal, ncn.Kind(site))
		ctx, stop := context.WithCancel(t.Context())
		served := make(chan error)
		go func() { served <- jobs.Serve(ctx) }()

		id, err := submitReboots(ctx, jobs, []string{"worker1", "worker2", "worker3"}, "ticket-43")
		require.NoError(t, err)
		require.NoError(t, watchJob(ctx, jobs, id))

		stop()
		require.NoError(t, <-served)
	})
}

func TestRebuildWorkers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 4})
		s := cluster.Site()
		jobs := job.New(s.Journal, ncn.Kind(s))

		require.NoError(t, rebuildWorkers(t.Context(), jobs, []string{"ncn-w001", "ncn-w002"}))

		assertFinished(t, cluster, []string{"ncn-w001", "ncn-w002"}, nil)
	})
}

func TestRetriesReinstallOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 3})
		site := cluster.Site()
		recovery := time.Now().Add(30 * time.Minute)
		cluster.OnCall(func(c fakes.Call) error {
			if c.Op == fakes.BSSGet && time.Now().Before(recovery) {
				return lifecycle.Unavailable
			}
			return nil
		}, nil)

		for range 2 {
			require.NoError(t, rebuildWithRetries(t.Context(), site, "ncn-w001", "ticket-1"))
		}

		require.Equal(t, 2, cluster.Machine("ncn-w001").Generation())
	})
}

func TestFailedBackupErasesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 3})
		cluster.Fail(fakes.Exec.Command("ncn.backup"), lifecycle.Denied)

		err := rebuildOnce(t.Context(), cluster.Site(), "worker1", "ticket-1")

		require.ErrorIs(t, err, lifecycle.Denied)
		require.Equal(t, 1, cluster.Machine("worker1").Generation(), "not reinstalled")
	})
}
