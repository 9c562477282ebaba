package ansible

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// Host is one host of an inventory. It holds no password.
type Host struct {
	Alias   string // the name in Ansible
	Name    string // as a node: web-1 for Web_1
	Addr    string
	SSHArgs []string // the options that Ansible gives to ssh; paths start at the project's directory
	Foreign string   // why it is no Linux server behind SSH, or ""
	Problem error    // why it cannot be reached as Ansible would

	HasLoginPassword, HasBecomePassword bool
}

func newHost(alias string, v *variables) Host {
	h := Host{
		Alias:             alias,
		Name:              strings.ToLower(strings.ReplaceAll(alias, "_", "-")),
		Foreign:           v.describeForeign(),
		Addr:              cmp.Or(v.get("", "host", "ssh_host"), alias),
		SSHArgs:           v.listSSHArgs(),
		HasLoginPassword:  v.hasAny("password", "ssh_pass", "ssh_password"),
		HasBecomePassword: v.hasAny("become_password", "become_pass", "sudo_pass"),
	}

	method, program := v.get("", "become_method"), v.get("ssh_executable", "ssh_executable")
	switch {
	case v.problem != nil:
		h.Problem = v.problem
	case lifecycle.CheckName(h.Name) != nil:
		h.Problem = errors.New("its name is not a DNS name")
	case v.user() != "root" && method != "" && shortPluginName(method) != "sudo":
		h.Problem = fmt.Errorf("ansible_become_method is %s, and only sudo is supported", method)
	case filepath.Base(program) != "ssh":
		h.Problem = errors.New("it has its own ssh_executable")
	}
	return h
}

// shortPluginName returns ssh for ansible.builtin.ssh.
func shortPluginName(name string) string { return name[strings.LastIndex(name, ".")+1:] }

// variables are those of one host. Their names and their precedence are those of Ansible's
// plugins/connection/ssh.py and plugins/become/sudo.py.
type variables struct {
	own      map[string]any
	defaults map[string]any // the settings of the ssh plugin
	problem  error          // about the first value that could not be used
}

// get returns the last of the variables that is set, or else the setting. The names lack the prefix
// "ansible_".
func (v *variables) get(setting string, names ...string) string {
	value, source := v.defaults[setting], setting
	for _, name := range names {
		if own := v.own["ansible_"+name]; own != nil {
			value, source = own, "ansible_"+name
		}
	}

	switch value := unwrap(value).(type) {
	case nil:
	case json.Number:
		return value.String()
	case string:
		if !strings.Contains(value, "{{") && !strings.Contains(value, "{%") {
			return value
		}
		v.problem = cmp.Or(v.problem, fmt.Errorf("%s is a template", source))
	default:
		v.problem = cmp.Or(v.problem, fmt.Errorf("%s is encrypted, or is not a text", source))
	}
	return ""
}

func (v *variables) hasAny(names ...string) bool {
	return slices.ContainsFunc(names, func(name string) bool { return v.own["ansible_"+name] != nil })
}

func (v *variables) user() string { return v.get("remote_user", "user", "ssh_user") }

func (v *variables) describeForeign() string {
	connection, shell := v.get("", "connection"), v.get("", "shell_type")
	switch {
	case !slices.Contains([]string{"", "smart", "ssh", "paramiko", "paramiko_ssh"}, shortPluginName(connection)):
		return "ansible_connection is " + connection
	case v.hasAny("network_os"):
		return "ansible_network_os is set"
	case shell == "powershell" || shell == "cmd":
		return "ansible_shell_type is " + shell
	}
	return ""
}

// listSSHArgs keeps Ansible's order, because ssh takes the first value of each option.
func (v *variables) listSSHArgs() []string {
	split := func(name string) []string {
		words, err := splitArgs(v.get(name, name))
		if err != nil {
			v.problem = cmp.Or(v.problem, fmt.Errorf("ansible_%s: %w", name, err))
		}
		return words
	}
	option := func(keyword, value string) []string {
		if value == "" {
			return nil
		}
		return []string{"-o" + keyword + `="` + value + `"`}
	}

	return slices.Concat(
		split("ssh_args"),
		option("Port", v.get("port", "port", "ssh_port")),
		option("IdentityFile", v.get("private_key_file", "private_key_file", "ssh_private_key_file")),
		option("User", v.user()),
		split("ssh_common_args"),
		split("ssh_extra_args"),
	)
}

// unwrap returns the text that a dynamic source has marked as not being a template.
func unwrap(value any) any {
	if marked, ok := value.(map[string]any); ok && marked["__ansible_unsafe"] != nil {
		return marked["__ansible_unsafe"]
	}
	return value
}
