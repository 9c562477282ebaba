package kubeadm

import (
	"context"
	"embed"
	"errors"
	"regexp"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/internal/scriptdir"
)

//go:embed scripts/*.sh
var scriptFiles embed.FS

var scripts = scriptdir.Dir{Prefix: "kubeadm.", Files: scriptFiles}

// Scripts returns all programs that this package runs on nodes, like [ncn.Scripts].
func Scripts() map[string]string { return scripts.All() }

// commandTimeout limits every command except the join itself.
const commandTimeout = 2 * time.Minute

// query runs a read-only command.
func query(ctx context.Context, host ncn.Host, cmd lifecycle.Command) (response, error) {
	cmd.ReadOnly = true
	return run(ctx, host, cmd)
}

// run runs a short command that is safe to repeat. If the node hangs, the error is Unavailable.
func run(ctx context.Context, host ncn.Host, cmd lifecycle.Command) (response, error) {
	limited, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	out, err := host.Exec(limited, cmd)
	switch {
	case err == nil:
		return parseResponse(string(out.Stdout)), nil
	case ctx.Err() == nil && limited.Err() != nil:
		return nil, lifecycle.Unavailable.Errorf("%s did not respond within %v", host.Name, commandTimeout)
	case ctx.Err() == nil && errors.Is(err, lifecycle.Unknown):
		return nil, lifecycle.Unavailable.Errorf("%s", err.Error())
	}
	return nil, redact(err)
}

// redact removes tokens and certificate keys from a failed command's error. The result does not
// wrap err, because its fields also contain the secrets.
func redact(err error, secrets ...lifecycle.Secret) error {
	exit, hasExited := errors.AsType[*lifecycle.ExitError](err)
	if !hasExited {
		return err
	}
	text := regexp.MustCompile(tokenPattern+"|"+keyPattern).ReplaceAllString(exit.Stderr, "[redacted]")
	for _, secret := range secrets {
		text = secret.Redact(text)
	}
	clean := &lifecycle.ExitError{Command: exit.Command, Status: exit.Status, Stderr: text}
	return lifecycle.Internal.Errorf("%w", clean)
}

// response is a script's parsed output. Each line is "KEY WORD...", and lines with the same key are
// concatenated.
type response map[string][]string

func parseResponse(text string) response {
	parsed := response{}
	for line := range strings.Lines(text) {
		if words := strings.Fields(line); len(words) > 1 {
			parsed[words[0]] = append(parsed[words[0]], words[1:]...)
		}
	}
	return parsed
}

// last returns the last word of a key, or "".
func (r response) last(key string) string {
	if words := r[key]; len(words) > 0 {
		return words[len(words)-1]
	}
	return ""
}
