package sitetemplate

import (
	"encoding/json"
	"fmt"
	"regexp"
)

const ansibleKeys = `# Each command asks Ansible for the hosts, and for their addresses, users, keys and jump hosts.
inventory: ansible
ansible:
  directory: %q
  sources: %s
  # Hosts and groups that are never touched.
  exclude: %s

# --group accepts all of Ansible's groups. List those that need rules or their own canaries; a host may be in only one.
#groups: {db: {oneAtATime: true}, web: {after: [db]}}

# If sudo needs a password, pass -K, or put it into this file: {"sudo": {"password": "..."}}
#credentials: credentials.json
ssh: {config: ~/.ssh/config, knownHosts: ~/.ssh/known_hosts, agent: true, sudo: true}
`

// WriteAnsibleFile is [WriteFile] for standalone hosts that Ansible lists.
func WriteAnsibleFile(path, cluster, directory string, sources, exclude []string) error {
	text, err := Render("ssh", cluster, "unused")
	if err != nil {
		return err
	}
	list := func(items []string) []byte {
		text, _ := json.Marshal(append([]string{}, items...))
		return text
	}
	hostsAndLogin := regexp.MustCompile(`(?ms)^# A host is reached .*^  #proxyJump: .*?\n`)
	keys := fmt.Appendf(nil, ansibleKeys, directory, list(sources), list(exclude))
	return writeNewFile(path, hostsAndLogin.ReplaceAllLiteral(text, keys))
}
