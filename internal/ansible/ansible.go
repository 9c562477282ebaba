// Package ansible asks Ansible's own programs which hosts it has, and how it reaches them.
package ansible

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/process"
)

// Inventory is the result of [Read].
type Inventory struct {
	Hosts  []Host              // sorted by Alias
	Groups map[string][]string // the aliases of each group's hosts, including those of its children
}

// Host is one host of an inventory. It holds no secret.
type Host struct {
	Alias   string // the name in Ansible
	Name    string // as a node: web-1 for Web_1
	Addr    string
	SSHArgs []string // the options that Ansible gives to ssh
	Foreign string   // why it is no Linux server behind SSH, or ""
	Problem error    // why it cannot be reached as Ansible would

	HasBecomePassword bool
}

// Read runs ansible-inventory and ansible-config in dir. Without sources, ansible.cfg names them.
func Read(ctx context.Context, dir string, sources []string) (Inventory, error) {
	args := []string{"--list"}
	for _, source := range sources {
		args = append(args, "--inventory="+source)
	}
	var list map[string]struct {
		Hosts, Children []any
		Hostvars        map[string]map[string]any
	}
	var config []struct {
		SSH []struct {
			Name  string
			Value any
		}
	}
	if err := run(ctx, dir, &list, "ansible-inventory", args...); err != nil {
		return Inventory{}, err
	}
	if err := run(ctx, dir, &config, "ansible-config", "dump", "--format=json", "--type=connection", "ssh"); err != nil {
		return Inventory{}, err
	}
	defaults := map[string]any{}
	for _, entry := range config {
		for _, setting := range entry.SSH {
			defaults[setting.Name] = setting.Value
		}
	}
	if _, ok := defaults["remote_user"]; !ok {
		return Inventory{}, lifecycle.Invalid.Errorf("ansible-config has not printed the settings of ssh")
	}

	inventory := Inventory{Groups: map[string][]string{}}
	var listMembers func(group string) []string // Ansible refuses cycles
	listMembers = func(group string) (members []string) {
		if known, ok := inventory.Groups[group]; ok {
			return known
		}
		for _, host := range list[group].Hosts {
			members = append(members, fmt.Sprint(unwrap(host)))
		}
		for _, child := range list[group].Children {
			members = append(members, listMembers(fmt.Sprint(unwrap(child)))...)
		}
		slices.Sort(members)
		inventory.Groups[group] = slices.Compact(members)
		return inventory.Groups[group]
	}

	owners := map[string]string{}
	for _, alias := range listMembers("all") {
		h := readHost(alias, dir, list["_meta"].Hostvars[alias], defaults)
		if other, isTaken := owners[h.Name]; isTaken {
			h.Problem = fmt.Errorf("its name as a node, %s, is also that of %s", h.Name, other)
		}
		owners[h.Name] = alias
		inventory.Hosts = append(inventory.Hosts, h)
	}
	return inventory, nil
}

// GroupNames returns the sorted names of the groups that have hosts.
func (i Inventory) GroupNames() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(i.Groups)), func(name string) bool { return len(i.Groups[name]) == 0 })
}

// run decodes a program's output, which no error quotes, because it may hold decrypted secrets.
func run(ctx context.Context, dir string, into any, program string, args ...string) error {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir, cmd.Stderr = dir, &stderr
	// By default, a source that cannot be read is only a warning, and its hosts would stay unpatched.
	cmd.Env = append(cmd.Environ(), "ANSIBLE_INVENTORY_ANY_UNPARSED_IS_FAILED=true",
		"ANSIBLE_INVENTORY_UNPARSED_FAILED=true", "ANSIBLE_INVENTORY_EXPORT=false", "ANSIBLE_VERBOSITY=0")
	out, err := cmd.Output()
	if err != nil {
		return lifecycle.Invalid.Errorf("%s in %s: %w: %s", program, dir, err, process.Tail(stderr.Bytes()))
	}
	if bytes.Contains(stderr.Bytes(), []byte("world writable")) {
		return lifecycle.Invalid.Errorf("Ansible ignores its settings in %s, because everybody may write there", dir)
	}
	decoder := json.NewDecoder(bytes.NewReader(out))
	decoder.UseNumber()
	if decoder.Decode(into) != nil {
		return lifecycle.Invalid.Errorf("%s has not printed the expected JSON; use ansible-core 2.14 or later", program)
	}
	return nil
}

// unwrap returns the text that a dynamic source has marked as not being a template.
func unwrap(value any) any {
	if marked, ok := value.(map[string]any); ok && marked["__ansible_unsafe"] != nil {
		return marked["__ansible_unsafe"]
	}
	return value
}

func readHost(alias, dir string, vars, defaults map[string]any) (h Host) {
	// get returns the last of the variables that is set, as Ansible does, or else the setting.
	get := func(setting string, names ...string) string {
		value, source := defaults[setting], setting
		for _, name := range names {
			if v := vars["ansible_"+name]; v != nil {
				value, source = v, "ansible_"+name
			}
		}
		switch v := unwrap(value).(type) {
		case nil:
		case json.Number:
			return v.String()
		case string:
			if !strings.Contains(v, "{{") && !strings.Contains(v, "{%") {
				return v
			}
			h.Problem = cmp.Or(h.Problem, fmt.Errorf("%s is a template", source))
		default:
			h.Problem = cmp.Or(h.Problem, fmt.Errorf("%s is encrypted, or is not a text", source))
		}
		return ""
	}

	h.Alias, h.Name = alias, strings.ToLower(strings.ReplaceAll(alias, "_", "-"))
	connection, shell := get("", "connection"), get("", "shell_type")
	switch short := connection[strings.LastIndex(connection, ".")+1:]; {
	case !slices.Contains([]string{"", "smart", "ssh", "paramiko", "paramiko_ssh"}, short):
		h.Foreign = "ansible_connection is " + connection
	case vars["ansible_network_os"] != nil:
		h.Foreign = "ansible_network_os is set"
	case shell == "powershell" || shell == "cmd":
		h.Foreign = "ansible_shell_type is " + shell
	}

	h.Addr = cmp.Or(get("", "host", "ssh_host"), alias)
	user, key := get("remote_user", "user", "ssh_user"), get("private_key_file", "private_key_file", "ssh_private_key_file")
	if key != "" && !filepath.IsAbs(key) && !strings.ContainsAny(key[:1], "~$%") {
		key = filepath.Join(dir, key)
	}
	addArgs := func(name string) {
		words, err := splitArgs(get(name, name))
		if err != nil {
			h.Problem = cmp.Or(h.Problem, fmt.Errorf("ansible_%s: %w", name, err))
		}
		h.SSHArgs = append(h.SSHArgs, words...)
	}

	// The order is Ansible's, and ssh takes the first value of each option.
	addArgs("ssh_args")
	for _, o := range [][2]string{{"Port", get("port", "port", "ssh_port")}, {"IdentityFile", os.ExpandEnv(key)}, {"User", user}} {
		if o[1] != "" {
			h.SSHArgs = append(h.SSHArgs, "-o"+o[0]+`="`+o[1]+`"`)
		}
	}
	addArgs("ssh_common_args")
	addArgs("ssh_extra_args")

	method := get("", "become_method")
	switch {
	case lifecycle.CheckName(h.Name) != nil:
		h.Problem = errors.New("its name is not a DNS name")
	case user != "root" && method != "" && !strings.HasSuffix("."+method, ".sudo"):
		h.Problem = fmt.Errorf("ansible_become_method is %s, and only sudo is supported", method)
	case get("ssh_executable", "ssh_executable") != "ssh":
		h.Problem = errors.New("it has its own ssh_executable")
	}
	h.HasBecomePassword = vars["ansible_become_password"] != nil || vars["ansible_become_pass"] != nil
	return h
}

const quoted = `\\.|'[^']*'|"(?:[^"\\]|\\.)*"`

var (
	quotedPattern = regexp.MustCompile(quoted)
	wordPattern   = regexp.MustCompile(`(?:[^\s'"\\]|` + quoted + `)+`)
	// optionPattern matches the options of ssh that take the next word as their value.
	optionPattern = regexp.MustCompile(`^-\w*[BbcDEeFIiJLlmOoPpQRSWw]$`)
)

// splitArgs splits like Python's shlex, which expands nothing.
func splitArgs(text string) (words []string, err error) {
	if strings.TrimSpace(wordPattern.ReplaceAllString(text, "")) != "" {
		return nil, errors.New("a quote is not closed")
	}
	for _, word := range wordPattern.FindAllString(text, -1) {
		word = quotedPattern.ReplaceAllStringFunc(word, func(q string) string {
			switch q[0] {
			case '\\':
				return q[1:]
			case '"':
				return strings.NewReplacer(`\"`, `"`, `\\`, `\`).Replace(q[1 : len(q)-1])
			}
			return q[1 : len(q)-1]
		})
		isValue := len(words) > 0 && optionPattern.MatchString(words[len(words)-1])
		switch {
		case word == "":
		case word[0] != '-' && !isValue: // ssh would take it for the host
			return nil, errors.New("it has a word that is not an option of ssh")
		default:
			words = append(words, word)
		}
	}
	return words, nil
}
