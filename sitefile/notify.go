package sitefile

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/userscript"
)

// Notify is the command that the site runs when a job ends or needs manual intervention.
type Notify struct {
	// Run is a script for the machine that runs the job. It has the program's environment, and the
	// variables that docs/reference/site-file.md lists.
	Run     string             `json:"run"`
	Timeout lifecycle.Duration `json:"timeout,omitzero"` // Default: 30s
}

// notification is the input of [Notify]. The script receives the fields as the variables JOB,
// OPERATION, STATE and MESSAGE, along with CLUSTER and EVENT, which is "ended" or
// "needs-attention".
type notification struct {
	Job, Operation string // Job is empty if a request was refused before it became a job
	State          lifecycle.State
	Message        string
	NeedsAttention bool
}

const defaultNotifyTimeout = 30 * time.Second

func (n *Notify) validate(errs *fieldErrors) {
	if n == nil {
		return
	}
	if n.Run == "" {
		errs.add("notify.run is missing: give a script, as in run: logger $MESSAGE")
	}
	errs.addInvalidScript("notify.run", n.Run)
	errs.addNegative("notify", map[string]lifecycle.Duration{"timeout": n.Timeout})
}

// notify runs the site's command and reports whether it succeeded. A failure does not affect any
// job.
func (s *Site) notify(ctx context.Context, n notification) bool {
	command := s.File.Notify
	event := "ended"
	if n.NeedsAttention {
		event = "needs-attention"
	}

	timeout := cmp.Or(time.Duration(command.Timeout), defaultNotifyTimeout)
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
	defer cancel()

	const maxText = 2000
	cmd := exec.CommandContext(ctx, "/bin/sh", "-c", userscript.Read+userscript.Run)
	cmd.Stdin = strings.NewReader(userscript.Encode(command.Run, userscript.StopOnError) + "\n")
	cmd.Env = append(os.Environ(), "CLUSTER="+s.File.Cluster, "EVENT="+event, "JOB="+n.Job,
		"OPERATION="+n.Operation, "STATE="+string(n.State), fmt.Sprintf("MESSAGE=%.*s", maxText, withoutNUL(n.Message)))
	cmd.Env = append(cmd.Env, s.kubectlEnv...)
	cmd.WaitDelay = time.Second
	if err := cmd.Run(); err != nil { // omit the output, which may contain a webhook URL
		s.warn(fmt.Errorf("notify.run failed, so no notification was sent; try the script by hand: %w", err))
		return false
	}
	return true
}

func (s *Site) warn(err error) {
	if s.OnNotifyError == nil {
		log.Print(err)
		return
	}
	s.OnNotifyError(err)
}

func withoutNUL(text string) string { return strings.ReplaceAll(text, "\x00", "") }

// notifyOfEvent is a [lifecycle.Observer]. A job that was stopped on request is not reported. A
// host that has failed is reported at once if its job has other hosts, which may take hours.
func (s *Site) notifyOfEvent(e lifecycle.Event) {
	n := notification{Job: e.Job, Operation: e.Operation, State: e.State, Message: e.Detail}
	hasFailed := e.Outcome == lifecycle.OutcomeFailed && e.ErrorKind != lifecycle.Canceled
	switch {
	case e.Type == lifecycle.EventHostEnd && hasFailed && e.Total > 1:
		n.Message = e.Node + ": " + e.Detail
		n.NeedsAttention = true
	case e.Type != lifecycle.EventJobEnd:
		return
	case e.State == lifecycle.StateOpen && e.ErrorKind == lifecycle.Canceled:
		return
	default:
		n.NeedsAttention = e.State != lifecycle.StateDone && e.State != lifecycle.StateCanceled
	}
	s.notify(context.Background(), n)
}
