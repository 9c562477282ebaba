package sitefile_test

import (
	"cmp"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/sitefile"
)

func TestAnsibleInventory(t *testing.T) {
	if _, err := exec.LookPath("ansible-inventory"); err != nil {
		t.Skip("needs ansible-core")
	}
	const hosts = `[db]
DB_1 ansible_host=10.0.0.1
[front]
web1
db_2
[web:children]
front
[backup]
db_2
[odd]
guess ansible_user='{{ who }}'
[windows]
dc ansible_connection=winrm
`
	const known = "ansible: {directory: ., sources: [hosts.ini], exclude: [odd]}\n"
	tests := map[string]struct {
		keys, group, refusal string
		want                 []string
	}{
		"all":            {keys: known, want: []string{"db-1", "db-2", "web1"}},
		"a nested group": {keys: known + "groups: {web: {}}", group: "web", want: []string{"db-2", "web1"}},
		"a chosen group": {
			keys: known + "groups: {web: {}, backup: {}}\nnodes: {db-2: {group: backup}}", group: "backup",
			want: []string{"db-2"},
		},
		"two sets of rules":  {keys: known + "groups: {web: {}, backup: {}}", refusal: "nodes.db-2.group"},
		"a misspelled group": {keys: known + "groups: {dbs: {oneAtATime: true}}", refusal: "groups.dbs"},
		"a template":         {keys: "ansible: {directory: ., sources: [hosts.ini]}", refusal: "ansible_user is a template"},
		"a misspelled host":  {keys: "ansible: {directory: ., sources: [hosts.ini], exclude: [od]}", refusal: `"od"`},
		"one source is gone": {keys: "ansible: {directory: ., sources: [hosts.ini, gone]}", refusal: "gone"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			text := "cluster: c\njournal: j\ninventory: ansible\nssh: {config: config, knownHosts: known}\n" + tt.keys
			require.NoError(t, os.WriteFile(filepath.Join(dir, "hosts.ini"), []byte(hosts), 0o600))
			require.NoError(t, os.WriteFile(filepath.Join(dir, "site.yaml"), []byte(text), 0o600))
			site, err := sitefile.Load(filepath.Join(dir, "site.yaml"))
			require.NoError(t, err)
			defer site.Close()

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
