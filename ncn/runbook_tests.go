package ncn

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/internal/stepid"
)

const (
	validatePoll = 30 * time.Second
	suiteTimeout = 15 * time.Minute // of one answer
	maxReason    = 500              // bytes
)

// validator runs the suites of Platform.Tests on a node until they pass.
type validator struct {
	tests       Tester
	task        Task
	suites      []string
	retryWindow time.Duration // in which failed suites are retried; 0 runs each once
	poll        time.Duration
	report      []func(*Report)
}

// newValidator returns nil if the plan runs no tests.
func (p *planner) newValidator() *validator {
	if !p.facts.usesOptionalTransport(viaTests) {
		return nil
	}
	args := *cmp.Or(p.spec.Validate, &ValidateArgs{})
	v := &validator{
		tests:  p.site.Platform.Tests,
		task:   p.newTask(selected{}),
		suites: args.Suites,
		report: p.report,
		retryWindow: args.retryWindow(
			p.site.Timeouts.Validation,
		),
		poll: cmp.Or(max(p.site.PollInterval, 0), validatePoll),
	}
	if len(v.suites) == 0 {
		v.suites = v.tests.Suites(v.task)
	}
	return v
}

// checkHasTests refuses a request for tests that the site does not have.
func (p *planner) checkHasTests() error {
	hasOnlyTests := p.spec.Op == OpValidate && len(p.facts.allChecks()) == 0
	if p.spec.Validate != nil || hasOnlyTests {
		return p.site.requireTransports(viaTests)
	}
	return nil
}

func (v validator) step() lifecycle.Step {
	return lifecycle.Step{
		ID: stepid.Validate, Effect: lifecycle.Read, Timeout: v.retryWindow + suiteTimeout,
		Summary: "run the tests of " + v.task.Node.Name + " until they pass: " + strings.Join(v.suites, ", "),
		Help:    "Repair what the failed tests name, then continue the job.",
		Do:      v.validate,
	}
}

func (v validator) validate(ctx context.Context) error {
	run := &validation{validator: v, result: Report{Host: v.task.Node.Name}}
	for _, name := range v.suites {
		unanswered := lifecycle.Unavailable.Errorf("no answer yet")
		run.result.Suites = append(run.result.Suites, Suite{Name: name, Tests: []Test{}, Err: unanswered})
	}
	err := run.runUntilPassed(ctx)
	for i := range run.result.Suites {
		if s := &run.result.Suites[i]; s.Err != nil {
			s.Problem = s.Err.Error()
		}
	}
	for _, tell := range v.report {
		tell(&run.result)
	}
	return err
}

// validation is a running validation.
type validation struct {
	validator
	result Report
	waived []string // titles
}

func (v *validation) runUntilPassed(ctx context.Context) (err error) {
	if v.retryWindow == 0 {
		_, _, err = v.runFailedSuites(ctx)
	} else {
		err = lifecycle.Wait(ctx, v.result.Host+" to pass its tests", v.poll, v.retryWindow, v.runFailedSuites)
	}
	if err != nil && (lifecycle.KindOf(err) != lifecycle.Timeout || ctx.Err() != nil) {
		return err
	}
	if v.result.Passed() {
		return nil
	}
	return lifecycle.Wrap(&lifecycle.Error{
		Kind: lifecycle.Timeout, Err: &ValidationError{Report: &v.result, RetriedFor: v.retryWindow},
	}, v.result.Host)
}

// runFailedSuites runs the suites that have not passed yet.
func (v *validation) runFailedSuites(ctx context.Context) (ok bool, why string, err error) {
	for i := range v.result.Suites {
		s := &v.result.Suites[i]
		if s.hasPassed() {
			continue
		}
		if err := lifecycle.SafePoint(ctx); err != nil {
			return false, "", err
		}
		if err := v.runSuite(ctx, s); err != nil {
			return false, "", err
		}
	}
	why = v.describeFailures()
	return why == "", why, nil
}

// runSuite runs one suite. A returned error is final; temporary ones are stored in s.
func (v *validation) runSuite(ctx context.Context, s *Suite) error {
	within, cancel := context.WithTimeout(ctx, suiteTimeout)
	defer cancel()
	if s.Requests == 0 { // a node that does not answer takes minutes
		lifecycle.NotifyWaiting(ctx, "the suite "+s.Name, "")
		defer lifecycle.NotifyWaitEnded(ctx, "the suite "+s.Name)
	}
	tests, err := v.tests.Run(within, v.task, s.Name)
	if err == nil && !slices.ContainsFunc(tests, func(t Test) bool { return !t.Skipped }) {
		err = lifecycle.Internal.Errorf(
			"none of the suite's %d tests was run: look at the suite's file and its variables", len(tests))
	}
	if ctx.Err() != nil && (err != nil || len(s.Tests) > 0) {
		return cmp.Or(err, ctx.Err()) // keep the earlier result
	}
	s.Requests++
	s.Err, s.Tests = err, []Test{}
	switch {
	case err == nil:
		s.Tests = v.applyWaivers(ctx, tests)
	case !isStillStarting(err):
		return err
	}
	return nil
}

// isStillStarting reports whether the error may disappear when the node has finished starting: its
// services and the packages with the tests come late.
func isStillStarting(err error) bool {
	kind := lifecycle.KindOf(err)
	isUnanswered := kind == lifecycle.Unavailable || kind == lifecycle.Timeout || kind == lifecycle.Unknown
	return isUnanswered || errors.As(err, new(*lifecycle.ExitError))
}

// applyWaivers reports failed tests that have a waiver as skipped.
func (v *validation) applyWaivers(ctx context.Context, tests []Test) []Test {
	tests = slices.Clone(tests)
	for i, t := range tests {
		if reason := v.task.Spec.Waive[waiveTest+t.Title]; reason != "" && t.Failed() {
			tests[i].Skipped = true
			tests[i].Message = "waived (" + printable.SanitizeLine(reason, maxReason) + "): " + t.Message
			v.waived = slices.Compact(slices.Sorted(slices.Values(append(v.waived, t.Title))))
			lifecycle.SetStepMessage(ctx, "failed, and waived: "+strings.Join(v.waived, "; "))
		}
	}
	return tests
}

// describeFailures describes the failing suites in one line, or returns "".
func (v *validation) describeFailures() string {
	for _, s := range v.result.Suites {
		if s.Err != nil {
			return s.Name + ": " + s.Err.Error()
		}
	}
	failed := v.result.Failed()
	switch len(failed) {
	case 0:
		return ""
	case 1:
		return failed[0].Title + ": " + failed[0].Message
	}
	return fmt.Sprintf("%s: %s; and %d more", failed[0].Title, failed[0].Message, len(failed)-1)
}
