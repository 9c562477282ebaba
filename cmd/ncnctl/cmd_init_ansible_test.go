package main

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/sitefile"
)

func TestInitAnsiblePrintsThePatchCommand(t *testing.T) {
	rig.FakeAnsible(t, `echo '{
		"_meta": {"hostvars": {"web1": {"ansible_become_password": "Tr0ub4dor"}, "web2": {"ansible_password": "x"},
			"guess": {"ansible_user": "{{ who }}"}, "dc": {"ansible_connection": "winrm"}}},
		"all": {"children": ["web", "ad"]}, "ad": {"hosts": ["dc"]},
		"web": {"hosts": ["web1", "web2", "web3", "guess", "dc"]}}'`)
	dir, err := os.Getwd()
	require.NoError(t, err)

	file, code, output := runInit(t, "ansible", "--inventory", "my hosts.ini")

	require.Equal(t, exitOK, code, output)
	for _, want := range []string{
		"leaving out dc, because ansible_connection is winrm", "leaving out guess, because ansible_user is a template",
		"Groups: web", // ad has no node
		"3 hosts one at a time takes roughly 9m", "--max-concurrent", "become password is not used",
		"SSH password is not used", "maintain --all --action patch --reboot-if reboot-required -K",
	} {
		require.Contains(t, strings.Join(strings.Fields(output), " "), want)
	}
	require.NotContains(t, output, "Tr0ub4dor")
	s, err := sitefile.Load(file)
	require.NoError(t, err)
	defer s.Close()
	want := &sitefile.Ansible{Directory: dir, Sources: []string{"my hosts.ini"}, Exclude: []string{"guess"}}
	require.Equal(t, want, s.File.Ansible)
	nodes, err := s.NCN.Inventory.Nodes(t.Context())
	require.NoError(t, err)
	require.Len(t, nodes, 3)
}

func TestInitAnsibleRefusesWhatItWouldIgnore(t *testing.T) {
	rig.FakeAnsible(t, `echo '{"all": {"hosts": ["web1"]}}'`)
	for _, args := range []string{
		"ansible web1", "ansible --ssh-user ops", "ansible --known-hosts keys", "ssh web1 --inventory hosts",
	} {
		t.Run(args, func(t *testing.T) {
			file, code, output := runInit(t, strings.Fields(args)...)

			require.Equal(t, exitRefused, code, output)
			require.NoFileExists(t, file)
		})
	}
}
