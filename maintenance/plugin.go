package maintenance

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

// Plugin supplies the steps of an action, which become part of the host's run. A step must not call
// an operation of package ncn, because the run has already locked the host: use [Operation]
// instead.
type Plugin struct {
	// Steps builds the steps of one action, without I/O, and must build the same steps when the
	// session is continued. Begin their IDs with Task.Action.Plugin, so that they differ from those
	// of other plug-ins. In the run, each ID has the prefix "action-".
	Steps func(t Task) ([]lifecycle.Step, error)

	operation *ncn.Spec
	onHost    bool // true if the plug-in cannot be a pre or post action
}

// Task is the input of a plug-in: one action of one session, on one host.
type Task struct {
	Session     string         // the session's ID
	Host        ncn.Host       // has no name for pre and post actions
	Action      Action         // the action that names the plug-in
	Metadata    map[string]any // the session's metadata
	DownloadDir string         // directory of the session's downloads; empty if the session has none
}

// actionTimeout limits an action on a host. Firmware updates can take long.
const actionTimeout = time.Hour

// Operation returns a plug-in that reboots or rebuilds the host. The spec must have no hosts, and
// the Op [ncn.OpReboot] or [ncn.OpRebuild]. The operation replaces the workflow: actions whose
// plug-in names sort earlier run before the reboot or the wipe, and the others afterwards. A
// session can have one such plug-in.
func Operation(spec ncn.Spec) Plugin { return Plugin{operation: &spec, onHost: true} }

// formatKeyValueLines returns the entries of a map as key=value, sorted by key.
func formatKeyValueLines(entries map[string]any) ([]string, error) {
	var all []string
	for _, key := range slices.Sorted(maps.Keys(entries)) {
		value, isText := entries[key].(string)
		if !isText {
			text, err := json.Marshal(entries[key])
			if err != nil {
				return nil, lifecycle.Invalid.Errorf("the metadata %q cannot be written as JSON: %w", key, err)
			}
			value = string(text)
		}
		if strings.ContainsAny(key, "=\n\x00") || strings.ContainsAny(value, "\n\x00") {
			return nil, lifecycle.Invalid.Errorf("the metadata %q cannot be one line key=value", key)
		}
		all = append(all, key+"="+value)
	}
	return all, nil
}

// newActionStep returns the idempotent step of an action that has only one step.
func (t Task) newActionStep(do func(ctx context.Context) error) lifecycle.Step {
	summary := "run the plug-in " + t.Action.Plugin
	if t.Host.Name != "" {
		summary += " on " + t.Host.Name
	}
	return lifecycle.Step{ID: t.Action.Plugin, Summary: summary, Effect: lifecycle.Idempotent, Timeout: actionTimeout,
		Do: func(ctx context.Context) error {
			if err := lifecycle.CheckLease(ctx); err != nil {
				return err
			}
			return do(ctx)
		}}
}

// programInput is the JSON that a [Program] reads on standard input.
type programInput struct {
	Do       string         `json:"do"` // "run" or "check"
	Key      string         `json:"key"`
	Session  string         `json:"session_id"`
	Host     string         `json:"host,omitempty"`
	Action   Action         `json:"action"`
	Metadata map[string]any `json:"metadata"`
	Folder   string         `json:"folder,omitempty"`
}

func (t Task) encodeProgramInput(do string) ([]byte, error) {
	text, err := json.Marshal(programInput{
		Do: do, Key: t.idempotencyKey(), Session: t.Session, Host: t.Host.Name, Action: t.Action, Metadata: t.Metadata,
		Folder: t.DownloadDir,
	})
	if err != nil {
		return nil, lifecycle.WrapHost(lifecycle.Invalid.Errorf("the metadata cannot be written as JSON: %w", err),
			t.Host.Name)
	}
	return text, nil
}

// idempotencyKey identifies the action on the host, and is the same for each attempt.
func (t Task) idempotencyKey() string {
	return strings.Join([]string{t.Session, t.Action.Type, t.Host.Name, t.Action.Plugin}, "/")
}

// quoteOutputTail returns the last 500 bytes of a program's output, quoted for an error.
func quoteOutputTail(text []byte) string {
	const most = 500
	if len(text) > most {
		text = text[len(text)-most:]
	}
	return fmt.Sprintf("%q", strings.TrimSpace(string(text)))
}
