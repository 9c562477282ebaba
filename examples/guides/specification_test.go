package guides

import (
	"context"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/ignconf"
	"github.com/ncnkit/lifecycle/bootsrv/rpmtar"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/sitefile"
)

func rebuildStepByStep(ctx context.Context, host ncn.Host, ticket, imageID string) error {
	id := func(operation string) ncn.Option { return ncn.WithID(ticket + "-" + host.Name + "-" + operation) }
	image := ncn.Image("boot-images", imageID)
	for _, step := range []func() error{
		func() error { return ncn.PrepareEtcd(ctx, host, id("prepare-etcd")) },
		func() error { return ncn.PreRebuild(ctx, host, id("pre-rebuild")) },
		func() error { return ncn.Drain(ctx, host, id("drain")) },
		func() error { return ncn.Backup(ctx, host, id("backup")) },
		func() error { return ncn.Wipe(ctx, host, ncn.Worker, id("wipe")) },
		func() error { return ncn.SetBootParameters(ctx, host, image, id("boot-parameters")) },
		func() error { return ncn.Reboot(ctx, host, id("reboot")) },
		func() error { return ncn.Restore(ctx, host, id("restore")) },
		func() error { return ncn.PostRebuild(ctx, host, id("post-rebuild")) },
		func() error { return ncn.PostRebuildKube(ctx, host, id("post-rebuild-kube")) },
		func() error { return ncn.Validate(ctx, host, id("validate")) },
	} {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

func prepareMaster(ctx context.Context, site *ncn.Site) error {
	return ncn.PreRebuild(ctx, site.Host("ncn-m001"))
}

func runCRUSSession(ctx context.Context, session crus.Session) error {
	session.Spec = crus.Spec{
		FailedLabel:         "compute-failed",
		StartingLabel:       "compute-all",
		UpgradeStepSize:     30,
		UpgradeTemplateID:   "compute-v2",
		UpgradingLabel:      "compute-booting",
		WorkloadManagerType: "slurm",
	}
	return crus.Run(ctx, session)
}

func runFenixSession(ctx context.Context, jobs *job.Service, downloads string) error {
	return jobs.Run(ctx, maintenance.Session{
		Hosts:    []string{"ncn-w001", "ncn-w002", "ncn-w003"},
		State:    "MAINTENANCE",
		StartAt:  maintenance.Time{Time: time.Now()},
		Metadata: map[string]any{"campaign": "spring"},
		Workflow: "default",
		Download: []string{downloads + "/kernel.tar.gz", downloads + "/bios.tar.gz", downloads + "/tools.tar.gz"},
		Actions: []maintenance.Action{
			{Plugin: "prepare", Type: "pre"},
			{Plugin: "flash_bios", Type: "host", Metadata: map[string]any{"bundle": "bios"}},
			{Plugin: "patch_os", Type: "host", Metadata: map[string]any{"bundle": "kernel"}},
			{Plugin: "finalize", Type: "post"},
		},
	})
}

func newBootHandler(root string) (*bootsrv.Server, error) {
	nodes, err := bootsrv.NewIndex([]bootsrv.Node{{
		Name: "n1", UID: "n1", Addrs: []netip.Addr{netip.MustParseAddr("127.0.0.1")},
		Attributes: map[string]string{"_boot_config": "ztp:switch.sh", "_ignition": "node.butane"},
	}})
	if err != nil {
		return nil, err
	}
	return bootsrv.New(bootsrv.Config{
		Content:   bootsrv.NewDir(root),
		Nodes:     nodes,
		Ignition:  ignconf.New(ignconf.Config{}),
		Converter: rpmtar.New(rpmtar.Config{}),
	}), nil
}

func TestSpecification(t *testing.T) {
	level.SkipIfQuick(t, "waits for nodes in real time")

	for name, secured := range map[string]bool{"default": false, "secured": true} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			l, err := lab.Start(t.Context(), lab.Config{Dir: dir, Samples: true, Secured: secured, Speed: 1000})
			require.NoError(t, err)
			defer l.Close()
			s, err := sitefile.Load(l.SiteFile())
			require.NoError(t, err)
			defer s.Close()

			samples := sampleLab{l, s, dir}
			t.Run("lifecycle", samples.testFlow)
			t.Run("pre-rebuild", samples.testPreRebuild)
			t.Run("CRUS", samples.testCRUS)
			t.Run("Fenix", samples.testFenix)
			t.Run("boot", samples.testBootEndpoints)
			require.Empty(t, l.Violations())
		})
	}
}

type sampleLab struct {
	*lab.Lab
	site *sitefile.Site
	dir  string
}

func (l sampleLab) testFlow(t *testing.T) {
	image, _ := l.Cluster().Release().NextImages()

	for range 2 { // the repeated call installs nothing
		require.NoError(t, rebuildStepByStep(t.Context(), l.site.NCN.Host("ncn-w001"), "ticket-1", image.Version))
	}

	for _, n := range l.Nodes() {
		if n.Name == "ncn-w001" {
			require.Equal(t, 2, n.Generation)
			require.Contains(t, n.Image, image.Version)
		} else {
			require.Equal(t, 1, n.Generation, n.Name)
			require.NotContains(t, n.Image, image.Version, n.Name)
		}
	}
	node, _ := l.Cluster().Kubernetes().Node("ncn-w001")
	require.False(t, node.Unschedulable)
}

func (l sampleLab) testPreRebuild(t *testing.T) {
	readFirstMaster := func() any {
		global, err := l.site.CSM.BSS.Get(t.Context(), bss.Global)
		require.NoError(t, err)
		name, _ := bss.GetMetaData(global, "first-master-hostname")
		return name
	}
	require.Equal(t, "ncn-m001", readFirstMaster())

	require.NoError(t, prepareMaster(t.Context(), l.site.NCN))

	require.Contains(t, []any{"ncn-m002", "ncn-m003"}, readFirstMaster())
}

func (l sampleLab) testCRUS(t *testing.T) {
	session := l.site.Compute
	session.ID = "sample"
	session.Journal = l.site.NCN.Journal

	require.NoError(t, runCRUSSession(t.Context(), session))

	status, err := l.site.Jobs().Get(t.Context(), session.ID, job.WithSteps)
	require.NoError(t, err)
	require.Equal(t, lifecycle.StateDone, status.State)
	rebooted := 0
	for _, host := range status.Hosts {
		if crus.HasBegunReboot(host) {
			rebooted++
		}
	}
	require.Equal(t, 40, rebooted)
}

func (l sampleLab) testFenix(t *testing.T) {
	env, err := os.ReadFile(filepath.Join(l.dir, "env.sh"))
	require.NoError(t, err)
	_, downloads, _ := strings.Cut(string(env), "DOWNLOADS=")

	require.NoError(t, runFenixSession(t.Context(), l.site.Jobs(), strings.TrimSpace(downloads)))

	for _, host := range []string{"ncn-w001", "ncn-w002", "ncn-w003"} {
		for file, want := range map[string]string{"/etc/flash_bios": "bios", "/etc/patch_os": "kernel"} {
			text, err := l.Cluster().Machine(host).ReadFile(file)
			require.NoError(t, err)
			require.Equal(t, "bundle="+want+"\n", string(text))
		}
	}
}

func (l sampleLab) testBootEndpoints(t *testing.T) {
	server, err := newBootHandler(filepath.Join(l.dir, "clusterware", "root"))
	require.NoError(t, err)

	tests := map[string]string{
		"/kickstart/node.ks":                     "--hostname=n1",
		"/ztp/script":                            "configuring the switch",
		"/ignition/n1":                           "data:,n1",
		"/install/client/download/tar/mypackage": "\x1f\x8b", // gzip
	}
	for path, want := range tests {
		t.Run(path, func(t *testing.T) {
			r := httptest.NewRequest(http.MethodGet, path, nil)
			w := httptest.NewRecorder()
			r.RemoteAddr = "127.0.0.1:1024"

			server.ServeHTTP(w, r)

			require.Contains(t, w.Body.String(), want, path)
		})
	}
	require.NoError(t, server.Close(t.Context()))
}
