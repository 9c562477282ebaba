package ansible

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/advice"
	"github.com/ncnkit/lifecycle/internal/textfile"
)

const (
	timeout    = 2 * time.Minute
	minVersion = "ansible-core 2.14 or later"

	byteOrderMarkAdvice = "begins with a byte order mark, which Ansible misreads; save it as UTF-8 without one"
)

var overrides = []string{
	// By default, an unreadable source is only a warning, and its hosts would stay unpatched.
	"ANSIBLE_INVENTORY_ANY_UNPARSED_IS_FAILED=true", "ANSIBLE_INVENTORY_UNPARSED_FAILED=true",
	"ANSIBLE_INVENTORY_EXPORT=false", // would leave the variables of groups out of those of hosts
	"ANSIBLE_VERBOSITY=0", "ANSIBLE_DEBUG=false", "ANSIBLE_ASK_VAULT_PASS=false",
}

// run returns the decoded output of one of Ansible's programs, and discards its standard error.
func run[T any](ctx context.Context, p Project, command ...string) (result T, _ error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.Dir = p.Dir
	cmd.Env = append(cmd.Environ(), overrides...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // without a terminal, a prompt fails at once
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = time.Second
	var stdout bytes.Buffer
	cmd.Stdout = &stdout

	line := advice.ShellJoin([]string{"cd", p.Dir}) + " && " + advice.ShellJoin(command) + " >/dev/null"
	switch err := cmd.Run(); {
	case errors.Is(err, exec.ErrNotFound):
		return result, lifecycle.Invalid.Errorf("%s is not in PATH; install %s, or add it to PATH",
			command[0], minVersion)
	case ctx.Err() != nil:
		return result, lifecycle.KindOf(ctx.Err()).Errorf("%s has not finished: %w; try it with `%s`",
			command[0], ctx.Err(), line)
	case err != nil && !errors.Is(err, exec.ErrWaitDelay): // a password script may have started an agent
		hint := "if it needs a vault's password, set vault_password_file in ansible.cfg"
		if len(p.Sources) == 0 {
			hint = "if ansible.cfg names no inventory, give one with --inventory or ansible.sources; " + hint
		}
		return result, cmp.Or(p.checkSources(), lifecycle.Invalid.Errorf(
			"%s has failed (%w), and its output may hold secrets; to see why, run `%s`; %s",
			command[0], err, line, hint))
	}

	decoder := json.NewDecoder(&stdout)
	decoder.UseNumber()
	if decoder.Decode(&result) != nil {
		return result, lifecycle.Invalid.Errorf("`%s` has not printed the expected JSON; use %s",
			advice.ShellJoin(command), minVersion)
	}
	return result, nil
}

// checkDirectory refuses a directory whose ansible.cfg Ansible would skip with only a warning: see
// find_ini_config_file in its config/manager.py.
func (p Project) checkDirectory() error {
	dir, err := os.Stat(p.Dir)
	if err != nil {
		return lifecycle.Invalid.Errorf("Ansible's directory: %w; correct ansible.directory", err)
	}
	_, err = os.Stat(filepath.Join(p.Dir, "ansible.cfg"))
	isNamed := os.Getenv("ANSIBLE_CONFIG") != "" //nolint:forbidigo // Ansible inherits it
	if err == nil && dir.Mode().Perm()&0o002 != 0 && !isNamed {
		return lifecycle.Invalid.Errorf("Ansible ignores the ansible.cfg in %s, because everybody may write there; "+
			"run chmod o-w on the directory, or set ANSIBLE_CONFIG", p.Dir)
	}
	return nil
}

// checkSources looks for those causes of a failure that can be named without Ansible's output.
func (p Project) checkSources() error {
	for _, source := range p.Sources {
		path, err := textfile.ResolvePath(p.Dir, source)
		if err != nil || strings.Contains(source, ",") { // Ansible expands variables, and takes lists of hosts
			continue
		}
		text, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) {
			return lifecycle.Invalid.Errorf("Ansible's inventory: %w; name a readable source", err)
		}
		isYAML := strings.HasSuffix(path, ".yml") || strings.HasSuffix(path, ".yaml") // may have UTF-8's mark
		isHarmless := isYAML && bytes.HasPrefix(text, []byte("\ufeff"))
		if !bytes.Equal(textfile.Decode(text), text) && !isHarmless {
			return lifecycle.Invalid.Errorf("%s %s", path, byteOrderMarkAdvice)
		}
	}
	return nil
}
