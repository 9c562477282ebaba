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
	unsupported                     string // a keyword that would change routing or host key verification
}

// lateMatchPattern matches a "Match host" that follows a HostName. In that case OpenSSH matches
// against the HostName, whereas package ssh_config matches against the alias.
var lateMatchPattern = regexp.MustCompile(`(?ims)^\s*HostName\b.*^\s*Match\b[^\n]*\shost\b`)

// configFile returns the parsed Config.ConfigFile, or nil if none is configured.
type configFile func() (*sshconfig.Config, error)

func newConfigFile(path string) configFile {
	return sync.OnceValues(func() (*sshconfig.Config, error) {
		if path == "" {
			return nil, nil
		}
		text, err := os.ReadFile(path)
		if err != nil {
			return nil, err
		}
		if lateMatchPattern.Match(text) {
			return nil, errors.New("a Match host after a HostName is not supported; write Host instead")
		}
		return sshconfig.DecodeBytes(text)
	})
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

	common, alias := readHostSettings(file, "unknown.invalid"), aliases[len(aliases)-1]
	isSpecial := func(alias string) bool { return !reflect.DeepEqual(readHostSettings(file, alias), common) }
	if i := slices.IndexFunc(aliases, isSpecial); i >= 0 {
		alias = aliases[i]
	}

	s := readHostSettings(file, alias)
	if s.unsupported != "" {
		return s, fmt.Errorf("%s is not supported; remove it for %s, or use a file without it", s.unsupported, alias)
	}
	s.hostName = strings.ReplaceAll(s.hostName, "%h", alias)
	for i, name := range s.identityFiles {
		if s.identityFiles[i], err = expandIdentityFile(name, cmp.Or(s.hostName, alias)); err != nil {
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
		identitiesOnly: strings.EqualFold(get("IdentitiesOnly"), "yes"),
	}
	s.identityFiles, _ = file.GetAll(alias, "IdentityFile")
	for _, keyword := range []string{"ProxyCommand", "HostKeyAlias"} {
		if get(keyword) != "" {
			s.unsupported = keyword
		}
	}
	return s
}

// expandIdentityFile replaces ~ and the tokens %d and %h (ssh_config(5), TOKENS).
func expandIdentityFile(name, host string) (string, error) {
	name = strings.ReplaceAll(name, "%h", host)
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
		return "", fmt.Errorf("IdentityFile %s has a token that is not supported; use the full path", name)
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
