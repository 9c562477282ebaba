package sitetemplate

import (
	"bytes"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// recordHosts writes the hosts, and the user that they name, into the template of the kind ssh.
func recordHosts(text []byte, lists []string) ([]byte, error) {
	hosts, err := parseSSHHosts(lists)
	if err != nil {
		return nil, err
	}

	var nodes []byte
	for _, h := range hosts {
		addr := ""
		if h.addr != h.name {
			addr = fmt.Sprintf(", addr: %q", h.addr)
		}
		// Without quotes, YAML would read a name such as "no" or "010" as another type.
		nodes = fmt.Appendf(nodes, "  %q: {role: %s%s}\n", h.name, lifecycle.Standalone, addr)
	}
	text = bytes.Replace(text, []byte("$NODES"), nodes, 1)

	user := hosts[0].user
	if user != "" {
		text = bytes.Replace(text, []byte("#user: ops"), []byte("user: "+strconv.Quote(user)), 1)
	}
	if user != "" && user != "root" {
		text = bytes.Replace(text, []byte("#sudo:"), []byte("sudo:"), 1)
	}
	return text, nil
}

// sshHost is a parsed [USER@]HOST[:PORT].
type sshHost struct {
	user string
	name string // a valid node name: web-1 for the alias Web_1
	addr string // HOST[:PORT] as given, because ssh's aliases are case-sensitive
}

var (
	ipv6Pattern    = regexp.MustCompile(`:[[:xdigit:]]*:`)
	sshHostPattern = regexp.MustCompile(`^(?:(\w[\w.-]*)@)?([^:]+)(?::([1-9]\d*))?$`)
)

// parseSSHHosts returns at least one host. All hosts have the same user and different names.
func parseSSHHosts(lists []string) (hosts []sshHost, err error) {
	if len(lists) == 0 {
		return nil, lifecycle.Invalid.Errorf("the kind ssh needs a list of hosts, such as web1 web2")
	}
	if i := slices.IndexFunc(lists, ipv6Pattern.MatchString); i >= 0 { // its brackets would pass for a range
		return nil, lifecycle.Invalid.Errorf("%q cannot be the name of a host: for an IPv6 address, "+
			"choose a name, and then set nodes.NAME.addr in the site file", lists[i])
	}
	words, err := lifecycle.ExpandHosts(lists...)
	if err != nil {
		return nil, err
	}

	isListed := map[string]bool{}
	for _, word := range words {
		h, err := parseSSHHost(word)
		switch {
		case err != nil:
			return nil, err
		case isListed[h.name]:
			return nil, lifecycle.Invalid.Errorf("the host %s is listed twice: name each host once", h.name)
		case len(hosts) > 0 && h.user != hosts[0].user:
			return nil, lifecycle.Invalid.Errorf("%s and %s do not name the same user: give all hosts one user, "+
				"or leave the users out and set ssh.config in the site file", words[0], word)
		}
		hosts = append(hosts, h)
		isListed[h.name] = true
	}
	return hosts, nil
}

func parseSSHHost(word string) (sshHost, error) {
	var user, host, port string
	if match := sshHostPattern.FindStringSubmatch(word); match != nil {
		user, host, port = match[1], match[2], match[3]
	}
	name := strings.ToLower(strings.ReplaceAll(host, "_", "-"))
	if lifecycle.CheckName(name) != nil {
		return sshHost{}, lifecycle.Invalid.Errorf("%q is not a valid host: use [USER@]HOST[:PORT], "+
			"where HOST is a DNS name, an SSH alias or an IPv4 address", word)
	}

	h := sshHost{user: user, name: name, addr: strings.TrimPrefix(word, user+"@")}
	if _, err := strconv.ParseUint(port, 10, 16); port != "" && err != nil {
		return sshHost{}, lifecycle.Invalid.Errorf("%q has an invalid port: use a number from 1 to 65535", word)
	}
	return h, nil
}
