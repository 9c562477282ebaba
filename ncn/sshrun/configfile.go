package sshrun

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"

	sshconfig "github.com/kevinburke/ssh_config"
)

// hostSettings are the Config.ConfigFile settings for one host. Empty means unset.
type hostSettings struct {
	hostName, port, user, proxyJump string
	identityFiles                   []string
	identitiesOnly                  bool
	unsupported                     string // a setting that can be neither applied nor ignored
}

// configFile returns the parsed Config.ConfigFile, or nil if none is configured.
type configFile func() (*sshconfig.Config, error)

func newConfigFile(path string) configFile {
	return sync.OnceValues(func() (*sshconfig.Config, error) {
		if path == "" {
			return nil, nil
		}
		var flat flatConfig
		if err := flat.addFile(path, configBlock{hosts: "*"}, 0); err != nil {
			return nil, err
		}
		return sshconfig.DecodeBytes(flat.text)
	})
}

const maxIncludeDepth = 16 // as in OpenSSH

var (
	configLinePattern = regexp.MustCompile(`(?m)^[ \t]*(\w+)[ \t=]+(.*?)(?:[ \t]#.*)?\r?$`)
	argumentPattern   = regexp.MustCompile(`(?:"[^"]*"|[^\s"])+`)
)

// flatConfig rewrites the settings that we read as plain Host blocks, because package ssh_config
// silently misreads many Host, Match and Include lines.
type flatConfig struct {
	text        []byte
	hasHostName bool
}

// configBlock is a Host or Match line. If it is unsupported, hosts covers all that it might match.
type configBlock struct{ hosts, unsupported string }

func (c *flatConfig) addFile(path string, outer configBlock, depth int) error {
	if depth > maxIncludeDepth {
		return fmt.Errorf("the Include lines form a loop at %s", path)
	}
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}

	block := outer
	for _, line := range configLinePattern.FindAllStringSubmatch(string(text), -1) {
		keyword := strings.ToLower(line[1])
		args := argumentPattern.FindAllString(line[2], -1)
		for i := range args {
			args[i] = strings.ReplaceAll(args[i], `"`, "")
		}
		switch keyword {
		case "host", "match":
			block = c.parseBlock(keyword, args, outer)
		case "include":
			if err := c.include(args, block, depth+1); err != nil {
				return err
			}
		case "hostname", "port", "user", "proxyjump", "identityfile", "identitiesonly", "proxycommand", "hostkeyalias":
			c.hasHostName = c.hasHostName || keyword == "hostname"
			c.text = fmt.Appendf(c.text, "Host %s\n%s %s\n", block.hosts, keyword, line[2])
			if block.unsupported != "" {
				c.text = fmt.Appendf(c.text, "Unsupported %s under %s\n", line[1], block.unsupported)
			}
		}
	}
	return nil
}

func (c *flatConfig) parseBlock(keyword string, args []string, outer configBlock) configBlock {
	value := strings.Join(args, " ")
	switch {
	case value == "*", keyword == "match" && strings.EqualFold(value, "all"):
		return outer
	case outer != configBlock{hosts: "*"}:
		return configBlock{outer.hosts, "a Host or Match line in a conditional Include"}
	case keyword == "host":
		return configBlock{hosts: value}
	case len(args) != 2 || !strings.EqualFold(args[0], "host"):
		return configBlock{"*", "`Match " + value + "`"}
	case c.hasHostName: // OpenSSH would match against the HostName instead of the alias
		return configBlock{"*", "a Match host after a HostName"}
	}
	return configBlock{hosts: strings.ToLower(strings.ReplaceAll(args[1], ",", " "))}
}

func (c *flatConfig) include(patterns []string, block configBlock, depth int) error {
	for _, pattern := range patterns {
		if !filepath.IsAbs(pattern) && !strings.HasPrefix(pattern, "~/") {
			pattern = "~/.ssh/" + pattern
		}
		pattern, err := expandPath(pattern)
		if err != nil {
			return err
		}
		paths, _ := filepath.Glob(pattern) // a malformed pattern matches nothing
		for _, path := range paths {
			if err := c.addFile(path, block, depth); err != nil {
				return err
			}
		}
	}
	return nil
}

// lookUp returns the settings for the first alias whose settings differ from those of an unknown
// host. It falls back to the last alias.
func (f configFile) lookUp(aliases ...string) (hostSettings, error) {
	file, err := f()
	if err != nil {
		return hostSettings{}, err
	}
	if file == nil {
		return hostSettings{}, nil
	}

	common := readHostSettings(file, "unknown.invalid")
	alias := aliases[len(aliases)-1]
	isSpecial := func(alias string) bool { return !reflect.DeepEqual(readHostSettings(file, alias), common) }
	if i := slices.IndexFunc(aliases, isSpecial); i >= 0 {
		alias = aliases[i]
	}

	s := readHostSettings(file, alias)
	if s.unsupported == "ProxyCommand" {
		return s, fmt.Errorf("ProxyCommand is not supported; replace it with ProxyJump for %s", alias)
	}
	if s.unsupported != "" {
		return s, fmt.Errorf("%s is not supported; remove it for %s, or use a file without it", s.unsupported, alias)
	}

	s.hostName = strings.ReplaceAll(s.hostName, "%h", alias)
	for i, name := range s.identityFiles {
		if s.identityFiles[i], err = expandPath(strings.ReplaceAll(name, "%h", cmp.Or(s.hostName, alias))); err != nil {
			return s, err
		}
	}
	return s, nil
}

func readHostSettings(file *sshconfig.Config, alias string) hostSettings {
	get := func(keyword string) string {
		value, _ := file.Get(alias, keyword) // fails only for a file that was not parsed
		if strings.EqualFold(value, "none") {
			return ""
		}
		return value
	}
	s := hostSettings{
		hostName: get("HostName"), port: get("Port"), user: get("User"), proxyJump: get("ProxyJump"),
		identitiesOnly: strings.EqualFold(get("IdentitiesOnly"), "yes"), unsupported: get("Unsupported"),
	}
	s.identityFiles, _ = file.GetAll(alias, "IdentityFile")
	for _, keyword := range []string{"ProxyCommand", "HostKeyAlias"} {
		if get(keyword) != "" {
			s.unsupported = keyword
		}
	}
	return s
}

// expandPath replaces ~ and the token %d (ssh_config(5), TOKENS).
func expandPath(name string) (string, error) {
	for _, prefix := range []string{"~/", "%d/"} {
		if rest, isInHome := strings.CutPrefix(name, prefix); isInHome {
			home, err := os.UserHomeDir()
			if err != nil {
				return "", err
			}
			name = filepath.Join(home, rest)
		}
	}
	if strings.Contains(name, "%") || strings.Contains(name, "${") {
		return "", fmt.Errorf("%s has a token that is not supported; use the full path", name)
	}
	return name, nil
}

// applyConfigFile applies the Config.ConfigFile settings to p. If address includes a port, it takes
// precedence over HostName and Port.
func (r *Runner) applyConfigFile(p *peer, address string) error {
	aliases := []string{p.name, p.host}
	if r.jumpDepth > 0 { // a jump host has no name
		aliases = aliases[1:]
	}
	s, err := r.file.lookUp(aliases...)
	if err != nil {
		return err
	}
	p.settings = &s
	if _, _, err := net.SplitHostPort(address); err != nil {
		p.host = cmp.Or(s.hostName, p.host)
		p.port = cmp.Or(p.port, s.port, "22")
	}
	return nil
}

// maxJumpDepth stops jump host loops, such as the one that a ProxyJump under "Host *" creates.
const maxJumpDepth = 8

// jumpHostFor returns the jump host of a peer, or nil.
func (r *Runner) jumpHostFor(p peer) (*jumpHost, error) {
	route := cmp.Or(r.cfg.ProxyJump, p.settings.proxyJump)
	if route == "" {
		return nil, nil
	}
	if r.jumpDepth >= maxJumpDepth {
		return nil, errors.New("the jump hosts form a loop; set ProxyJump none for the first one")
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	if r.jumps[route] == nil {
		r.jumps[route] = r.newJumpHost(route)
	}
	return r.jumps[route], nil
}
