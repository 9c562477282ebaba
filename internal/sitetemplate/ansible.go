package sitetemplate

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
)

const ansibleKeys = `# Each job asks Ansible for the hosts, and for their addresses, users, keys and jump hosts.
inventory: ansible
ansible:
  directory: %s
  sources: %s
  # Hosts and groups that are never touched.
  exclude: %s

# --group accepts all of Ansible's groups. List those that need rules or their own canaries; a host may be in only one.
#groups: {db: {oneAtATime: true}, web: {after: [db]}}

# Ansible's become password is not used. If sudo needs one, pass -K, or put it into this file, with mode 0600:
# {"sudo": {"password": "..."}}
#credentials: credentials.json
ssh: {config: ~/.ssh/config, knownHosts: ~/.ssh/known_hosts, agent: true, sudo: true}
`

// hostsAndLogin matches the keys from inventory to ssh in the template for the kind ssh.
var hostsAndLogin = regexp.MustCompile(`(?m)^(#.*\n)*inventory: file\n(?s:.*?)^ssh:\n(.+\n)+`)

// WriteAnsibleFile is [WriteFile] for the standalone hosts that Ansible lists in a directory.
func WriteAnsibleFile(path, cluster, directory string, sources, exclude []string) error {
	text, err := Render("ssh", cluster, "unused")
	if err != nil {
		return err
	}
	// A site file next to the inventory keeps working in another checkout.
	if siteDir, err := filepath.Abs(filepath.Dir(path)); err == nil && siteDir == directory {
		directory = "."
	}

	keys := fmt.Appendf(nil, ansibleKeys, strconv.Quote(directory), formatList(sources), formatList(exclude))
	return writeNewFile(path, hostsAndLogin.ReplaceAllLiteral(text, keys))
}

func formatList(items []string) string {
	var quoted []string
	for _, item := range items {
		quoted = append(quoted, strconv.Quote(item))
	}
	return "[" + strings.Join(quoted, ", ") + "]"
}
