package sshrun

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle/internal/process"
)

// hostSettings are the values that `ssh -G` prints for one host, by lower-case keyword. They are
// nil without a Config.ConfigFile.
type hostSettings map[string][]string

// These entries of hostSettings are ours. No keyword has a space.
const (
	dirKey     = "working directory" // Config.Dir
	ownFileKey = "own file"          // the -F of Config.HostArgs, which also applies to jump hosts
)

// unknownHost is a name that no Host block lists, so it gets only the settings for all hosts.
const unknownHost = "unknown.invalid"

// applyConfigFile applies the Config.ConfigFile settings to p, whose names must have been
// validated, because ssh passes them to the shell of a `Match exec` unquoted (CVE-2023-51385).
func (r *Runner) applyConfigFile(ctx context.Context, p *peer, addressHasPort bool) error {
	if strings.HasPrefix(r.cfg.User, "-") || strings.ContainsAny(r.cfg.User, "'\"`$;&<>|(){}[]*?!#~ \t\r\n") {
		return fmt.Errorf("the user name %q is not safe to pass to ssh", r.cfg.User)
	}
	s, err := r.lookUpPeer(ctx, *p)
	switch {
	case err != nil:
		return err
	case s.get("knownhostscommand") != "": // it could revoke a key
		return errors.New("KnownHostsCommand is not supported; set it to none for the nodes, which overrides /etc/ssh")
	case s.get("proxycommand") != "" && s.get("proxyusefdpass") == "yes":
		return errors.New("ProxyUseFdpass is not supported; use a ProxyCommand that relays its input and output")
	}

	if addressHasPort {
		s["hostname"] = []string{p.host}
	}
	p.settings, p.host, p.port = s, s.get("hostname"), s.get("port")
	if seconds, _ := strconv.Atoi(s.get("connecttimeout")); !r.hasOwnTimeout { // "none" if it is not set
		p.connectTimeout = time.Duration(seconds) * time.Second
	}
	return nil
}

// lookUpPeer returns the settings for the peer's name if they say where the host is. Otherwise it
// returns those for its address, overridden by any that are specific to the name.
func (r *Runner) lookUpPeer(ctx context.Context, p peer) (hostSettings, error) {
	if r.cfg.HostArgs != nil {
		return r.lookUpWithHostArgs(ctx, p)
	}
	byName, err := r.lookUpHost(ctx, p.name, p.port)
	if err != nil {
		return nil, err
	}
	if p.host == p.name {
		return byName, nil
	}
	// A node called web-1 stands for the alias web_1, even if the file has another host web-1.
	if strings.EqualFold(strings.ReplaceAll(p.host, "_", "-"), p.name) {
		byAlias, err := r.lookUpHost(ctx, p.host, p.port)
		if err != nil || !strings.EqualFold(byAlias.get("hostname"), p.host) {
			return byAlias, err
		}
	}
	hostName := r.defaultHostName(ctx, p.name)
	if byName.get("hostname") != hostName {
		return byName, nil
	}

	common, err := r.lookUpHost(ctx, unknownHost, p.port)
	if err != nil {
		return nil, err
	}
	hasOwnProxy := byName["proxycommand"] != nil && byName.get("proxycommand") != common.get("proxycommand")
	if hasOwnProxy || r.explicitHostName(ctx, p.name) == hostName {
		return byName, nil
	}

	merged, err := r.lookUpHost(ctx, p.host, p.port)
	if err != nil {
		return nil, err
	}
	for _, keyword := range slices.AppendSeq(slices.Collect(maps.Keys(byName)), maps.Keys(common)) {
		if keyword != "hostname" && !slices.Equal(byName[keyword], common[keyword]) {
			merged[keyword] = byName[keyword]
		}
	}
	return merged, nil
}

// lookUpWithHostArgs returns the settings for the peer's address and its Config.HostArgs.
func (r *Runner) lookUpWithHostArgs(ctx context.Context, p peer) (hostSettings, error) {
	args, err := r.cfg.HostArgs(ctx, p.name)
	if err != nil {
		return nil, err
	}
	s, err := r.lookUpHost(ctx, p.host, p.port, args...)
	if err != nil {
		return nil, err
	}

	for i, arg := range args { // the last -F wins
		if file, ok := strings.CutPrefix(arg, "-F"); ok && file != "" {
			s[ownFileKey] = []string{file}
		} else if ok && i+1 < len(args) {
			s[ownFileKey] = []string{args[i+1]}
		}
	}
	return s, nil
}

// defaultHostName returns the HostName that ssh prints for a name that has none. ssh reads a number
// as an IPv4 address, and prints 0.0.0.101 for 101.
func (r *Runner) defaultHostName(ctx context.Context, name string) string {
	if name[0] < '0' || name[0] > '9' {
		return name
	}
	s, _ := r.askSSH(ctx, "", "-F", os.DevNull, "--", name) // lookUpHost reports a broken ssh
	return cmp.Or(s.get("hostname"), name)
}

// explicitHostName returns the HostName that the file sets, or unknownHost. It detects "HostName
// %h", which otherwise looks like ssh's default.
func (r *Runner) explicitHostName(ctx context.Context, name string) string {
	file, _ := filepath.Abs(r.cfg.ConfigFile)
	config := fmt.Sprintf("Include %q\nHostName %s\n", file, unknownHost)
	s, _ := r.askSSH(ctx, config, "-F", "/dev/stdin", "--", name) // lookUpHost reports a broken file
	return s.get("hostname")
}

// lookUpHost returns the settings for one name or address. It passes ssh the Config fields that
// take precedence, so that `Match user` sees them.
func (r *Runner) lookUpHost(ctx context.Context, host, port string, more ...string) (hostSettings, error) {
	var args []string
	if r.cfg.ConfigFile != filepath.Join(localAccount().HomeDir, ".ssh", "config") {
		file := r.cfg.ConfigFile
		if r.cfg.Dir != "" {
			file, _ = filepath.Abs(file) // ssh reports a missing file
		}
		args = append(args, "-F", file) // hides /etc/ssh/ssh_config
	}
	if r.cfg.User != "" {
		args = append(args, "-l", r.cfg.User)
	}
	if port != "" {
		args = append(args, "-p", port)
	}
	if r.cfg.KeyFile != "" || r.cfg.Credentials != nil || r.cfg.Signers != nil {
		args = append(args, "-oIdentityFile=none") // like -i, turns off the default keys
	}
	return r.askSSH(ctx, "", slices.Concat(args, more, []string{"--", host})...)
}

// askSSH returns the output of `ssh -G`, which it caches by args. Failures are not cached.
func (r *Runner) askSSH(ctx context.Context, stdin string, args ...string) (hostSettings, error) {
	question := strings.Join(args, " ")
	r.mu.Lock()
	answer := r.answers[question]
	r.mu.Unlock()
	if answer != nil {
		return maps.Clone(answer), nil
	}

	ctx, cancel := r.withTimeoutUntilClosed(ctx)
	defer cancel()
	cmd, stderr := newDetachedCommand(ctx, "ssh", append([]string{"-G", "-T"}, args...)...)
	cmd.Dir, cmd.Stdin = r.cfg.Dir, strings.NewReader(stdin)
	out, err := cmd.Output()
	switch {
	case ctx.Err() != nil:
		return nil, fmt.Errorf("`ssh -G` did not finish within %v; check the `Match exec` commands", r.cfg.Timeout)
	case errors.Is(err, exec.ErrNotFound):
		return nil, fmt.Errorf("%w; install OpenSSH's client, or log in without this file", err)
	case err != nil && !errors.Is(err, exec.ErrWaitDelay): // a `Match exec` may have started a daemon
		return nil, fmt.Errorf("`ssh -G` failed: %s", cmp.Or(process.Tail(stderr.Bytes()), err.Error()))
	}

	answer = hostSettings{}
	for line := range strings.Lines(string(out)) {
		keyword, value, _ := strings.Cut(strings.TrimSpace(line), " ")
		answer[keyword] = append(answer[keyword], value)
	}
	answer["host"] = args[len(args)-1:] // OpenSSH 9.0 does not print this keyword
	answer[dirKey] = []string{r.cfg.Dir}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.answers[question] = answer
	return maps.Clone(answer), nil
}

// get returns the value of a keyword, or "" if it is unset.
func (s hostSettings) get(keyword string) string { return cmp.Or(s[keyword]...) }

// algorithms returns those of our algorithms that a keyword allows. If there are none, it returns
// the keyword's own list, because package ssh would replace an empty list with its defaults.
func (s hostSettings) algorithms(keyword string, ours ...string) []string {
	if s[keyword] == nil {
		return ours
	}
	allowed := strings.Split(s.get(keyword), ",")
	ours = slices.DeleteFunc(slices.Clone(ours), func(name string) bool { return !slices.Contains(allowed, name) })
	if len(ours) == 0 {
		return allowed
	}
	return ours
}

// paths returns the files that a keyword names. ssh prints several on one line without quotes, so a
// space separates them only if an absolute path follows.
func (s hostSettings) paths(keyword string) (paths []string) {
	lines := strings.NewReplacer(" /", "\n/", " ~", "\n~").Replace(strings.Join(s[keyword], "\n"))
	for path := range strings.SplitSeq(lines, "\n") {
		if rest, isInHome := strings.CutPrefix(path, "~/"); isInHome {
			path = "%d/" + rest
		}
		if path == "" || path == "none" {
			continue
		}
		path = s.expandTokens(os.ExpandEnv(path))
		if dir := s.get(dirKey); dir != "" && path != "" && !filepath.IsAbs(path) {
			path = filepath.Join(dir, path)
		}
		paths = append(paths, path)
	}
	return paths
}

// expandTokens replaces the tokens that `ssh -G` leaves in its output (ssh_config(5), TOKENS).
func (s hostSettings) expandTokens(text string) string {
	local := localAccount()
	home, _ := os.UserHomeDir()
	return strings.NewReplacer(
		"%%", "%", "%h", s.get("hostname"), "%p", s.get("port"), "%r", s.get("user"), "%n", s.get("host"),
		"%k", cmp.Or(s.get("hostkeyalias"), s.get("host")),
		"%d", cmp.Or(home, local.HomeDir), "%u", local.Username, "%i", strconv.Itoa(os.Getuid()),
	).Replace(text)
}

// localAccount returns the user of this process, or an empty one if the system does not know it.
func localAccount() user.User {
	if account, err := user.Current(); err == nil {
		return *account
	}
	return user.User{}
}
