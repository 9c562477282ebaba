package sitefile_test

import (
	"cmp"
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/sitefile"
)

// loadAnsibleSite loads a site file from dir, with further keys.
func loadAnsibleSite(t *testing.T, dir, keys string) (*sitefile.Site, error) {
	text := "cluster: c\njournal: j\ninventory: ansible\nssh: {config: config, knownHosts: known}\n" + keys
	require.NoError(t, os.WriteFile(filepath.Join(dir, "site.yaml"), []byte(text), 0o600))
	site, err := sitefile.Load(filepath.Join(dir, "site.yaml"))
	if err == nil {
		t.Cleanup(func() { site.Close() })
	}
	return site, err
}

func TestAnsibleInventory(t *testing.T) {
	rig.FakeAnsible(t, `echo '{
		"_meta": {"hostvars": {"guess": {"ansible_user": "{{ who }}"}, "dc": {"ansible_connection": "winrm"}}},
		"all": {"children": ["ungrouped", "db", "web", "backup", "odd", "windows"]},
		"db": {"hosts": ["DB_1"]}, "web": {"children": ["front"]}, "front": {"hosts": ["web1", "db_2"]},
		"backup": {"hosts": ["db_2"]}, "odd": {"hosts": ["guess"]}, "windows": {"hosts": ["dc"]}}'`)
	const known = "ansible: {directory: ., exclude: [odd]}\n"
	tests := map[string]struct {
		keys, group, refusal string
		want                 []string
	}{
		"all":                   {keys: known, want: []string{"db-1", "db-2", "web1"}},
		"a nested group":        {keys: known + "groups: {web: {}}", group: "web", want: []string{"db-2", "web1"}},
		"a group without rules": {keys: known, group: "Front", want: []string{"db-2", "web1"}},
		"a chosen group": {
			keys: known + "groups: {web: {}, backup: {}}\nnodes: {db-2: {group: backup}}", group: "backup",
			want: []string{"db-2"},
		},
		"an unknown group":       {keys: known, group: "fron", refusal: `did you mean "front"`},
		"two sets of rules":      {keys: known + "groups: {web: {}, backup: {}}", refusal: "nodes.db-2.group"},
		"a misspelled group":     {keys: known + "groups: {dbs: {oneAtATime: true}}", refusal: "groups.dbs"},
		"a misspelled node":      {keys: known + "nodes: {web2: {addr: gate}}", refusal: "nodes.web2"},
		"a template":             {keys: "ansible: {directory: .}", refusal: "ansible_user is a template"},
		"a misspelled exclusion": {keys: "ansible: {directory: ., exclude: [od]}", refusal: `"od"`},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			site, err := loadAnsibleSite(t, t.TempDir(), tt.keys)
			require.NoError(t, err)

			got, err := site.NCN.FilterHosts(t.Context(), ncn.HostFilter{Groups: []string{cmp.Or(tt.group, "all")}})

			if tt.refusal != "" {
				require.ErrorContains(t, err, tt.refusal)
				return
			}
			require.NoError(t, err)
			require.Equal(t, tt.want, got)
		})
	}
}

func TestAnsibleInventoryRefusesClusters(t *testing.T) {
	for _, keys := range []string{"kubeconfig: k", "inCluster: true", "nodes: {n1: {role: worker}}", "slurm: head"} {
		t.Run(keys, func(t *testing.T) {
			_, err := loadAnsibleSite(t, t.TempDir(), "ansible: {directory: .}\n"+keys)

			require.ErrorContains(t, err, "give the cluster its own site file")
		})
	}
}

func TestOutputOfAnsibleIsNeverQuoted(t *testing.T) {
	for name, status := range map[string]string{"a failure": "1", "no JSON": "0"} {
		t.Run(name, func(t *testing.T) {
			rig.FakeAnsible(t, "echo Tr0ub4dor; echo Tr0ub4dor >&2; exit "+status)
			site, err := loadAnsibleSite(t, t.TempDir(), "ansible: {directory: .}")
			require.NoError(t, err)

			_, err = site.NCN.Inventory.Nodes(t.Context())

			require.ErrorContains(t, err, "ansible-inventory --list")
			require.NotContains(t, err.Error(), "Tr0ub4dor")
		})
	}
}

// changingFleet is a server whose job "january" was interrupted on host1, before host2.
type changingFleet struct {
	*rig.Fixture
	dir     string
	patched []string
}

func inChangingFleet(t *testing.T, name string, test func(*testing.T, *changingFleet)) {
	rig.Subtest(t, name, fakes.Layout{Standalone: 3, NoBMC: true}, func(t *testing.T, fixture *rig.Fixture) {
		f := &changingFleet{Fixture: fixture, dir: t.TempDir()}
		site, err := loadAnsibleSite(t, f.dir, "ansible: {directory: .}")
		require.NoError(t, err)
		f.Site.Inventory = site.NCN.Inventory
		f.Site.Actions = []ncn.Action{rig.AlwaysAction("note", ncn.Drained,
			ncn.Func(func(_ context.Context, task ncn.Task) error {
				f.patched = append(f.patched, task.Node.Name)
				return nil
			}))}
		f.setHosts(`{}`, "host1", "host2")

		ctx, kill := context.WithCancel(t.Context())
		defer kill()
		f.After("action-note", kill)
		spec := ncn.Spec{Op: ncn.OpMaintain, Hosts: []string{"host1", "host2"}}
		require.Error(t, f.Jobs().Run(ctx, spec, job.WithID("january")))
		require.Equal(t, []string{"host1"}, f.patched)

		test(t, f)
	})
}

// setHosts changes the inventory, and lets the site's last answer expire.
func (f *changingFleet) setHosts(hostvars string, hosts ...string) {
	text := `{"_meta": {"hostvars": ` + hostvars + `}, "all": {"hosts": ["` + strings.Join(hosts, `", "`) + `"]}}`
	require.NoError(f.T, os.WriteFile(filepath.Join(f.dir, "listing"), []byte(text), 0o600))
	time.Sleep(time.Minute)
}

func (f *changingFleet) execute() error { return f.Jobs().Execute(f.T.Context(), "january") }

func TestOpenJobKeepsItsAnsibleHosts(t *testing.T) {
	rig.FakeAnsible(t, "cat listing")

	inChangingFleet(t, "a host is added", func(t *testing.T, f *changingFleet) {
		f.setHosts(`{}`, "host1", "host2", "host3")

		require.NoError(t, f.execute())

		require.Equal(t, []string{"host1", "host2"}, f.patched)
		require.NoError(t, f.Jobs().Run(t.Context(), ncn.Spec{Op: ncn.OpMaintain, Hosts: []string{"host3"}}))
	})
	inChangingFleet(t, "the interrupted host is removed", func(t *testing.T, f *changingFleet) {
		f.setHosts(`{}`, "host2")
		require.ErrorContains(t, f.execute(), "put it back and continue the job")

		f.setHosts(`{}`, "host1", "host2")
		require.NoError(t, f.execute())

		require.Equal(t, []string{"host1", "host2"}, f.patched)
	})
	inChangingFleet(t, "a waiting host is removed", func(t *testing.T, f *changingFleet) {
		f.setHosts(`{}`, "host1")

		require.Error(t, f.execute())

		status, err := f.Jobs().Get(t.Context(), "january", job.WithSteps)
		require.NoError(t, err)
		require.True(t, slices.ContainsFunc(status.Advice, func(a job.Advice) bool {
			return a.Remedy == job.RemedySkip && a.Host == "host2"
		}), "%v", status.Advice)
	})
	inChangingFleet(t, "the interrupted host has a new address", func(t *testing.T, f *changingFleet) {
		f.setHosts(`{"host1": {"ansible_host": "192.0.2.9"}}`, "host1", "host2")

		require.ErrorContains(t, f.execute(), "from host1 to 192.0.2.9")

		require.NoError(t, f.Jobs().Cancel(t.Context(), "january", "moved"))
		require.NotEqual(t, lifecycle.StateOpen, lifecycle.StateOf(f.execute()))
		require.NoError(t, f.Jobs().Continue(t.Context(), "january"))
		require.NoError(t, f.execute())
		require.Contains(t, f.patched, "host2")
	})
}
