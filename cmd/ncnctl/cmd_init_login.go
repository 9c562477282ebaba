package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/agent"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
	"github.com/ncnkit/lifecycle/sitefile"
)

const (
	userSSHConfig  = "~/.ssh/config"
	userKnownHosts = "~/.ssh/known_hosts"

	// maxTestedNodes allows for nodes that are down, without a failed login on every node.
	maxTestedNodes   = 8
	discoveryTimeout = 15 * time.Second
)

// loginOverrides are settings that discoverLogin uses instead of searching for them.
type loginOverrides struct{ User, Key, KnownHosts string }

// sshSettings are the keys that init sets in the site file's section ssh: see [sitefile.SSH].
type sshSettings struct {
	Config, User, Key, KnownHosts string
	Sudo, Agent                   bool

	hasDefaultKeys bool // the login may use all of ssh's default keys, instead of one at a time
}

// sshLogin holds the SSH settings that discoverLogin wrote, and the result of testing them.
type sshLogin struct {
	sshSettings
	Node string // accepted the login; empty if no node did
	Err  error  // why the login, or sudo on Node, could not be verified
}

// discoverLogin writes the SSH settings that the ssh command would use into a file from
// [sitetemplate.WriteFile] of the kind kubernetes, netboot or ssh. To choose between keys and to
// find out whether sudo is needed, it logs in to a few nodes whose host keys are known. If no login
// succeeds, it writes the most likely settings, and the field Err has the reason.
func discoverLogin(ctx context.Context, path string, given loginOverrides) (sshLogin, error) {
	s, err := sitefile.Load(path)
	if err != nil {
		return sshLogin{}, err
	}
	defer s.Close()
	if user := s.File.SSH.User; user != "" && given.User != "" && given.User != user {
		return sshLogin{}, lifecycle.Invalid.Errorf("the SSH user of these nodes is %s, so it cannot be set to %s",
			user, given.User)
	}

	nodes, listErr := listNodesToTest(ctx, s)
	agentKeys := listAgentKeys(ctx)

	// Start with the most likely settings.
	l := sshLogin{sshSettings: sshSettings{Config: findSSHConfig(), User: cmp.Or(given.User, s.File.SSH.User)}}
	users, err := l.chooseUserAndKnownHosts(ctx, nodes)
	if err != nil {
		return sshLogin{}, err
	}
	l.KnownHosts = cmp.Or(given.KnownHosts, l.KnownHosts)
	if l.KnownHosts == "" { // ~/.ssh/known_hosts may have keys that ssh does not trust for these nodes
		l.KnownHosts, err = filepath.Abs(filepath.Join(filepath.Dir(path), "known_hosts"))
		if err != nil {
			return sshLogin{}, err
		}
	}
	l.Sudo = !slices.Equal(users, []string{"root"})
	keys := []string{given.Key}
	if given.Key == "" {
		keys = listDefaultKeys(agentKeys)
	}
	l.Key = keys[0]
	l.Agent = len(agentKeys) > 0
	l.Err = listErr

	// A login with an unrelated default key would also succeed, through the agent or IdentityFile.
	// An installer needs a key file in any case, to authorize it on the new system.
	isKeyOptional := given.Key == "" && s.File.Installer == nil
	hasOtherKeys := l.Agent || findFirstFile([]string{userSSHConfig}) != ""
	if l.Key != "" && isKeyOptional && hasOtherKeys {
		keys = slices.Insert(keys, 0, "")
	}

	if listErr == nil {
		l.tryKeys(ctx, nodes, keys, users)
	}
	// A jump host and the nodes may accept different default keys.
	isRefused := errors.Is(l.Err, lifecycle.Unauthenticated) || errors.Is(l.Err, lifecycle.Invalid)
	if l.Node == "" && isRefused && isKeyOptional && l.Config != "" {
		l.hasDefaultKeys = true
		l.tryKeys(ctx, nodes, []string{""}, users)
	}
	if err := ctx.Err(); err != nil {
		return sshLogin{}, err
	}

	if l.Node == "" && !l.Agent && !isUsableKey(l.Key, nil) {
		l.expectKeyLater()
	}

	text, err := os.ReadFile(path)
	if err != nil {
		return sshLogin{}, err
	}
	// netboot authorizes this key for root on new systems, so do not guess among several keys.
	if l.Key == "" && len(agentKeys) == 1 {
		line := fmt.Appendf(nil, "authorizedKeys: [%q]", bytes.TrimSpace(ssh.MarshalAuthorizedKey(agentKeys[0])))
		text = bytes.Replace(text, []byte("#authorizedKeys: []"), line, 1)
	}
	return l, os.WriteFile(path, l.fillTemplate(text), 0o600)
}

// listNodesToTest asks Kubernetes if there is one, because netboot's template has only examples.
func listNodesToTest(ctx context.Context, s *sitefile.Site) ([]lifecycle.Node, error) {
	if s.NCN.Kube == nil {
		return s.NCN.Inventory.Nodes(ctx)
	}
	ctx, cancel := context.WithTimeout(ctx, discoveryTimeout)
	defer cancel()
	nodes, err := kube.Inventory{API: s.NCN.Kube}.Nodes(ctx)
	if err != nil { // a refusal by the API server must not pass for a refused SSH login
		return nil, lifecycle.Unavailable.Errorf("cannot list the nodes: %s", lifecycle.CauseText(err))
	}
	return nodes, nil
}

// findSSHConfig returns the value for ssh.config, or "" if ssh has no configuration to apply.
func findSSHConfig() string {
	if _, err := exec.LookPath("ssh"); err != nil {
		return ""
	}
	// Name the account's own file even if it is missing, so that /etc/ssh/ssh_config applies.
	if account, err := user.Current(); err == nil && expandHome("~/") == filepath.Clean(account.HomeDir) {
		return userSSHConfig
	}
	return findFirstFile([]string{userSSHConfig})
}

// chooseUserAndKnownHosts sets User and KnownHosts, each if it is the same for all nodes. It
// returns the distinct users.
func (l *sshLogin) chooseUserAndKnownHosts(ctx context.Context, nodes []lifecycle.Node) ([]string, error) {
	account, err := user.Current()
	if err != nil {
		account = &user.User{Username: "root"}
	}
	if l.Config == "" {
		l.User, l.KnownHosts = cmp.Or(l.User, account.Username), userKnownHosts
		return []string{l.User}, nil
	}

	runner := l.newRunner()
	defer func() { _ = runner.Close() }()
	var users, files []string
	for _, n := range nodes {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		name, err := runner.LoginUser(n)
		if err != nil {
			return nil, err
		}
		file, err := runner.KnownHostsFile(n)
		if err != nil {
			return nil, err
		}
		users, files = append(users, name), append(files, file)
	}

	l.KnownHosts = chooseKnownHosts(slices.Compact(files), account.HomeDir)
	if users = slices.Compact(slices.Sorted(slices.Values(users))); len(users) == 1 {
		l.User = users[0]
	}
	if l.User != "" {
		return []string{l.User}, nil
	}
	return users, nil
}

// chooseKnownHosts returns the file in which ssh stores the keys of all nodes, or "".
func chooseKnownHosts(files []string, home string) string {
	switch {
	case len(files) == 0:
		return userKnownHosts
	case len(files) > 1, files[0] == "", files[0] == os.DevNull:
		return ""
	}
	if inHome, isInHome := strings.CutPrefix(files[0], filepath.Clean(home)+"/"); isInHome {
		return "~/" + inHome
	}
	return files[0]
}

// tryKeys sets Key to the first key that a node accepts, and corrects Sudo.
func (l *sshLogin) tryKeys(ctx context.Context, nodes []lifecycle.Node, keys, users []string) {
	attempt := l.sshSettings
	attempt.Sudo = false
	for _, key := range keys {
		attempt.Key = key
		l.Node, l.Err = attempt.logInToAny(ctx, nodes)
		needsOtherKey := errors.Is(l.Err, lifecycle.Unauthenticated) || errors.Is(l.Err, lifecycle.Invalid)
		if l.Node != "" || !needsOtherKey {
			break
		}
	}
	if l.Node == "" {
		return
	}

	// Even if the tested node logs in as root, the nodes with other users still need sudo.
	hasOtherUsers := len(users) > 1 && slices.Contains(users, "root")
	l.Key = attempt.Key
	l.Sudo = needsSudo(l.Err) || hasOtherUsers
	if l.Sudo {
		i := slices.IndexFunc(nodes, func(n lifecycle.Node) bool { return n.Name == l.Node })
		_, l.Err = l.logInToAny(ctx, nodes[i:i+1])
	}
}

// expectKeyLater chooses settings that start to work after ssh-add, without a new site file.
func (l *sshLogin) expectKeyLater() {
	l.Agent = true
	if l.Key+l.Config+os.Getenv("SSH_AUTH_SOCK") == "" { // the file would not load
		l.Key = cmp.Or(findFirstFile(defaultKeys()), defaultKeys()[0])
	}
	if l.Config == "" && errors.Is(l.Err, lifecycle.Invalid) {
		l.Err = lifecycle.Invalid.Errorf("no usable SSH key was found; if yours has a passphrase, run ssh-add")
	}
}

// logInToAny returns the first node that accepts the login, with an error if commands do not run as
// root there. If there is none, a refused login takes precedence over other errors.
func (s sshSettings) logInToAny(ctx context.Context, nodes []lifecycle.Node) (node string, err error) {
	runner := s.newRunner()
	defer func() { _ = runner.Close() }()
	ctx, cancel := context.WithTimeout(ctx, discoveryTimeout)
	defer cancel()

	// Wait for every login, because an IdentityFile may apply to only some of the nodes.
	site := &ncn.Site{Inventory: lifecycle.StaticInventory(nodes), Exec: runner}
	errs := make([]error, min(len(nodes), maxTestedNodes))
	var logins sync.WaitGroup
	for i := range errs {
		logins.Go(func() { errs[i] = ncn.CheckLogin(ctx, site.Host(nodes[i].Name)) })
	}
	logins.Wait()

	isAccepted := func(err error) bool { return err == nil || needsSudo(err) }
	lacksKey := func(err error) bool { return s.Key == "" && !isAccepted(err) && errors.Is(err, lifecycle.Invalid) }
	if i := slices.IndexFunc(errs, lacksKey); i >= 0 {
		return "", errs[i]
	}
	if i := slices.IndexFunc(errs, isAccepted); i >= 0 {
		return nodes[i].Name, errs[i]
	}
	if i := slices.IndexFunc(errs, func(err error) bool { return errors.Is(err, lifecycle.Unauthenticated) }); i >= 0 {
		return "", errs[i]
	}
	return "", cmp.Or(cmp.Or(errs...), lifecycle.NotFound.Errorf("the cluster has no nodes"))
}

func needsSudo(err error) bool {
	option, ok := errors.AsType[*lifecycle.OptionError](err)
	return ok && slices.Contains(option.Options, "Config.Sudo")
}

// newRunner returns the runner that sitefile.Load creates for these settings.
func (s sshSettings) newRunner() *sshrun.Runner {
	cfg := sshrun.Config{
		User: s.User, Sudo: s.Sudo,
		ConfigFile: expandHome(s.Config), KeyFile: expandHome(s.Key), KnownHosts: expandHome(s.KnownHosts),
	}
	// Non-nil Signers turn off ssh's default keys, so that we find out which key file works.
	if !s.hasDefaultKeys {
		cfg.Signers = []ssh.Signer{}
	}
	if s.Agent {
		cfg.AgentSocket = os.Getenv("SSH_AUTH_SOCK")
	}
	return sshrun.New(cfg)
}

// expandHome replaces a leading ~/ with the user's home directory.
func expandHome(path string) string {
	inHome, isInHome := strings.CutPrefix(path, "~/")
	if !isInHome {
		return path
	}
	home, _ := os.UserHomeDir() // without one, sitefile.Load has already rejected the template
	return filepath.Join(home, inHome)
}

// fillTemplate sets the keys of a template's section ssh, and disables those without a value.
func (s sshSettings) fillTemplate(text []byte) []byte {
	values := map[string]any{
		"key": s.Key, "knownHosts": s.KnownHosts, "config": s.Config, "user": s.User, "sudo": s.Sudo, "agent": s.Agent,
	}
	for key, value := range values {
		line := regexp.MustCompile(`(?m)^  #?(` + key + `: .*)$`)
		if value == "" || value == false {
			text = line.ReplaceAll(text, []byte("  #$1"))
		} else {
			text = line.ReplaceAllLiteral(text, fmt.Appendf(nil, "  %s: %#v", key, value))
		}
	}
	return text
}

// listAgentKeys returns nothing if there is no agent, or its socket is stale.
func listAgentKeys(ctx context.Context) []*agent.Key {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", os.Getenv("SSH_AUTH_SOCK"))
	if err != nil {
		return nil
	}
	defer func() { _ = conn.Close() }()
	_ = conn.SetDeadline(time.Now().Add(discoveryTimeout))
	keys, _ := agent.NewClient(conn).List()
	return keys
}

func defaultKeys() []string { return []string{"~/.ssh/id_ed25519", "~/.ssh/id_ecdsa", "~/.ssh/id_rsa"} }

// listDefaultKeys returns the usable default keys of ssh, or one empty name if there are none.
func listDefaultKeys(inAgent []*agent.Key) []string {
	keys := slices.DeleteFunc(defaultKeys(), func(name string) bool { return !isUsableKey(name, inAgent) })
	if len(keys) == 0 {
		return []string{""}
	}
	return keys
}

// isUsableKey reports whether a private key file needs no passphrase, or is in the agent.
func isUsableKey(name string, inAgent []*agent.Key) bool {
	text, _ := os.ReadFile(expandHome(name))
	_, err := ssh.ParsePrivateKey(text)
	if encrypted, ok := errors.AsType[*ssh.PassphraseMissingError](err); ok && encrypted.PublicKey != nil {
		public := encrypted.PublicKey.Marshal()
		return slices.ContainsFunc(inAgent, func(key *agent.Key) bool { return bytes.Equal(key.Blob, public) })
	}
	return err == nil
}

// findFirstFile returns the first of the names that exists, or "".
func findFirstFile(names []string) string {
	for _, name := range names {
		if _, err := os.Stat(expandHome(name)); err == nil {
			return name
		}
	}
	return ""
}
