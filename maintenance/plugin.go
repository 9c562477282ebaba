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

// Plugin gives an action its steps, which become part of the host's run. A step must not call a verb
// of package ncn, because the run holds the host already: use [Operation].
type Plugin struct {
	// Steps makes the steps of one action, without I/O, and makes the same steps again when the
	// session is continued. Their IDs must differ from those of other plug-ins: begin with
	// Task.Action.Plugin. In the run, each ID has the prefix "action-".
	Steps func(t Task) ([]lifecycle.Step, error)

	operation *ncn.Spec
	onHost    bool // it cannot be a pre or post action
}

// Task is one action in its place.
type Task struct {
	Session  string         // the ID
	Host     ncn.Host       // without a name for pre and post actions
	Action   Action         //
	Metadata map[string]any // of the session
	Folder   string         // of the session's downloads; there is none when the session has no downloads
}

// actionTimeout bounds an action that works on a host: firmware may take long.
const actionTimeout = time.Hour

// Operation returns a plug-in that reboots or rebuilds the host. The spec has no hosts, and the Op
// [ncn.OpReboot] or [ncn.OpRebuild]. The operation takes the place of the workflow: actions with an
// earlier name run before the reboot or the erasing, and the others afterwards. A session can have
// one such plug-in.
func Operation(spec ncn.Spec) Plugin { return Plugin{operation: &spec, onHost: true} }

// formatKeyValueLines returns the entries of a dictionary as key=value.
func formatKeyValueLines(entries map[string]any) ([]string, error) {
	var all []string
	for _, key := range slices.Sorted(maps.Keys(entries)) {
		value, isText := entries[key].(string)
		if !isText {
			text, err := json.Marshal(entries[key])
			if err != nil {
				return nil, lifecycle.Errorf(lifecycle.Invalid, "", "", "the metadata %q cannot be written as JSON: %w", key, err)
			}
			value = string(text)
		}
		if strings.ContainsAny(key, "=\n\x00") || strings.ContainsAny(value, "\n\x00") {
			return nil, lifecycle.Errorf(lifecycle.Invalid, "", "", "the metadata %q cannot be one line key=value", key)
		}
		all = append(all, key+"="+value)
	}
	return all, nil
}

// newActionStep returns the step of an action that has only one. The step may be repeated.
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

// programInput is what programs are sent.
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
	text, err := json.Marshal(programInput{Do: do, Key: t.idempotencyKey(), Session: t.Session, Host: t.Host.Name, Action: t.Action, Metadata: t.Metadata, Folder: t.Folder})
	if err != nil {
		return nil, lifecycle.Errorf(lifecycle.Invalid, "", t.Host.Name, "the metadata cannot be written as JSON: %w", err)
	}
	return text, nil
}

// idempotencyKey names the action on the host, the same at each attempt.
func (t Task) idempotencyKey() string {
	return strings.Join([]string{t.Session, t.Action.Type, t.Host.Name, t.Action.Plugin}, "/")
}

// quoteOutputTail returns the end of what a program wrote, for an error.
func quoteOutputTail(text []byte) string {
	const most = 500
	if len(text) > most {
		text = text[len(text)-most:]
	}
	return fmt.Sprintf("%q", strings.TrimSpace(string(text)))
}
