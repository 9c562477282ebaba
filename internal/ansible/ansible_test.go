package ansible_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/text/encoding/unicode"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/ansible"
	"github.com/ncnkit/lifecycle/internal/test/level"
)

const secret = "Tr0ub4dor"

func requireAnsible(t *testing.T) {
	level.SkipUnlessFull(t, "each start of Ansible takes a second")
	if _, err := exec.LookPath("ansible-inventory"); err != nil {
		t.Skip("needs ansible-core")
	}
	t.Setenv("HOME", t.TempDir())
}

// newProject writes files, and returns a project whose source is the file hosts.
func newProject(t *testing.T, files map[string]string) ansible.Project {
	dir := t.TempDir()
	for name, text := range files {
		require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o700))
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	return ansible.Project{Dir: dir, Sources: []string{"hosts"}}
}

// encrypt encrypts a file with the password in the file vault-password.
func encrypt(t *testing.T, p ansible.Project, file string) {
	cmd := exec.Command("ansible-vault", "encrypt", "--vault-password-file", filepath.Join(p.Dir, "vault-password"),
		filepath.Join(p.Dir, file))
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
}

func TestHostsAreReadAsAnsibleReachesThem(t *testing.T) {
	requireAnsible(t)
	p := newProject(t, map[string]string{
		"ansible.cfg": "[defaults]\nremote_user = ops\nvault_password_file = vault-password\nask_vault_pass = true\n" +
			"[ssh_connection]\nssh_args = -F ssh.cfg\n",
		"hosts": `[db]
DB_1 ansible_host=10.0.0.1 ansible_port=2222 ansible_user=pat ansible_ssh_private_key_file=keys/db
[front]
web1 ansible_ssh_common_args='-o ProxyCommand="ssh -W %h:%p gate"'
[web:children]
front
[odd]
guess ansible_user='{{ who }}'
bsd ansible_become_method=doas
db-1
dc ansible_connection=winrm
`,
		"group_vars/db.yml": "ansible_become_password: " + secret + "\n",
		"vault-password":    "vault\n",
	})
	encrypt(t, p, "group_vars/db.yml")

	all, err := p.Read(t.Context())

	require.NoError(t, err)
	require.Equal(t, []string{"db", "front", "odd", "web"}, all.GroupNames(all.Hosts))
	require.Equal(t, []string{"web1"}, all.Groups["web"])
	require.Equal(t, []ansible.Host{
		{
			Alias: "DB_1", Name: "db-1", Addr: "10.0.0.1", HasBecomePassword: true,
			SSHArgs: []string{"-F", "ssh.cfg", `-oPort="2222"`, `-oIdentityFile="keys/db"`, `-oUser="pat"`},
		},
		{
			Alias: "web1", Name: "web1", Addr: "web1",
			SSHArgs: []string{"-F", "ssh.cfg", `-oUser="ops"`, "-o", "ProxyCommand=ssh -W %h:%p gate"},
		},
	}, all.Without("odd"))
	odd := all.Without("web")
	require.ErrorContains(t, odd[1].Problem, "only sudo")
	require.ErrorContains(t, odd[2].Problem, "also that of DB_1")
	require.Equal(t, "ansible_connection is winrm", odd[3].Foreign)
	require.ErrorContains(t, odd[4].Problem, "ansible_user is a template")
	require.NoError(t, all.Without("DB_1")[1].Problem, "db-1 clashes only with an excluded host")
}

func TestMalformedVaultLeaksNothing(t *testing.T) {
	requireAnsible(t)
	tests := map[string]string{
		"INI":  "[db]\ndb1 ansible_become_password= " + secret + "\n",
		"YAML": "all:\n  hosts:\n    db1:\n      ansible_become_password: !" + secret + " x\n",
	}
	for name, text := range tests {
		t.Run(name, func(t *testing.T) {
			p := newProject(t, map[string]string{
				"hosts": text, "vault-password": "vault\n",
				"ansible.cfg": "[defaults]\nvault_password_file = vault-password\n",
			})
			encrypt(t, p, "hosts")

			_, err := p.Read(t.Context())

			require.ErrorIs(t, err, lifecycle.Invalid)
			require.NotContains(t, fmt.Sprintf("%+v", err), secret)
			_, command, _ := strings.Cut(err.Error(), "`")
			command, _, _ = strings.Cut(command, "`")
			out, _ := exec.Command("sh", "-c", command).CombinedOutput()
			require.Contains(t, string(out), secret, "the named command shows the cause, which has the secret")
		})
	}
}

func TestPromptForAVaultPasswordFails(t *testing.T) {
	requireAnsible(t)
	for _, setting := range []string{"ask_vault_pass = true", "vault_identity_list = prod@prompt"} {
		t.Run(setting, func(t *testing.T) {
			p := newProject(t, map[string]string{
				"hosts": "db1\n", "vault-password": "vault\n", "ansible.cfg": "[defaults]\n" + setting + "\n",
			})
			encrypt(t, p, "hosts")

			_, err := p.Read(t.Context())

			require.ErrorContains(t, err, "set vault_password_file")
		})
	}
}

func TestMissingDefaultInventoryNamesTheFlag(t *testing.T) {
	requireAnsible(t)
	p := newProject(t, map[string]string{"ansible.cfg": "[defaults]\ninventory = missing\n"})
	p.Sources = nil

	_, err := p.Read(t.Context())

	require.ErrorContains(t, err, "--inventory or ansible.sources")
}

func TestInventorySavedOnWindows(t *testing.T) {
	requireAnsible(t)
	const ini = "[db]\r\ndb1 ansible_host=10.0.0.1 \r\n"
	utf16, err := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(ini)
	require.NoError(t, err)
	tests := map[string]struct {
		text      string
		isRefused bool
	}{
		"CRLF":                  {text: ini},
		"YAML with a BOM":       {text: "\ufeffdb:\r\n  hosts:\r\n    db1: {ansible_host: 10.0.0.1}\r\n"},
		"a BOM before a group":  {text: "\ufeff" + ini, isRefused: true},
		"a BOM before a host":   {text: "\ufeffweb1\r\n" + ini, isRefused: true},
		"a BOM before a remark": {text: "\ufeff# servers\r\n" + ini, isRefused: true},
		"UTF-16":                {text: utf16, isRefused: true},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			all, err := newProject(t, map[string]string{"hosts": tt.text}).Read(t.Context())

			if tt.isRefused {
				require.ErrorContains(t, err, "byte order mark")
				return
			}
			require.NoError(t, err)
			require.Equal(t, []string{"db1"}, all.Groups["db"])
			require.Equal(t, "10.0.0.1", all.Hosts[0].Addr)
		})
	}
}

func TestOneMissingSourceIsAnError(t *testing.T) {
	requireAnsible(t)
	p := newProject(t, map[string]string{"hosts": "db1\n"})
	p.Sources = append(p.Sources, "gone")

	_, err := p.Read(t.Context())

	require.ErrorContains(t, err, "gone: no such file")
}

func TestUnusableSetupIsNamed(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	t.Setenv("ANSIBLE_CONFIG", "")
	open := newProject(t, map[string]string{"ansible.cfg": ""})
	require.NoError(t, os.Chmod(open.Dir, 0o777))
	tests := map[string]ansible.Project{
		"install ansible-core":      newProject(t, nil),
		"correct ansible.directory": {Dir: filepath.Join(open.Dir, "gone")},
		"everybody may write there": open,
	}
	for want, p := range tests {
		t.Run(want, func(t *testing.T) {
			_, err := p.Read(t.Context())

			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorContains(t, err, want)
		})
	}
}
