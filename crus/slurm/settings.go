package slurm

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
)

// probeNode is the name of a node that does not exist.
const probeNode = "lifecycle-permission-probe"

// Settings implements [crus.WLM]. To test the user's permissions, it tries to update a node that
// does not exist. slurmctld checks the user before the node name and logs the attempt.
func (w *wlm) Settings(ctx context.Context) (crus.WLMSettings, error) {
	settings, err := w.readSettings(ctx)
	return settings, lifecycle.Wrap(err, "")
}

func (w *wlm) readSettings(ctx context.Context) (s crus.WLMSettings, err error) {
	if err := w.checkMinSlurmVersion(ctx); err != nil {
		return s, err
	}

	out, err := w.runScontrolOrSqueue(ctx, showCommand, "show", "config")
	if err != nil {
		return s, err
	}
	if s, err = parseConfig(out); err != nil {
		return s, err
	}

	_, err = w.runScontrolOrSqueue(ctx, showCommand, "update", "NodeName="+probeNode, "State=UNDRAIN")
	isExitError := errors.As(err, new(*lifecycle.ExitError))
	kind := lifecycle.KindOf(err)
	passedUserCheck := isExitError && kind == lifecycle.NotFound
	switch {
	case isExitError && kind == lifecycle.Denied:
		return s, nil
	case err == nil || passedUserCheck:
		s.MayChangeNodes = true
		return s, nil
	}
	return s, err
}

// parseConfig parses the "KEY = VALUE" lines of `scontrol show config`.
func parseConfig(text string) (s crus.WLMSettings, err error) {
	config := map[string]string{}
	for line := range strings.Lines(text) {
		key, value, _ := strings.Cut(line, "=")
		config[strings.TrimSpace(key)] = strings.TrimSpace(value)
	}

	s.CanReboot = config["RebootProgram"] != "" && config["RebootProgram"] != "(null)"
	s.ResumesBootedNodes = config["ReturnToService"] == "2"
	if timeout := config["ResumeTimeout"]; timeout != "INFINITE" {
		s.RebootTimeout, err = time.ParseDuration(strings.TrimSuffix(timeout, " sec") + "s")
		if err != nil {
			return s, lifecycle.Internal.Errorf("cannot parse ResumeTimeout %q from scontrol show config", timeout)
		}
	}
	return s, nil
}
