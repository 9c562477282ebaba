package goss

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
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// SwitchAdmin is the name of the switch administrator's password in the credentials.
const SwitchAdmin = "switch-admin"

const (
	upgradeSuites = "ncn-upgrade-tests-"
	gossCache     = 6 * time.Second // goss serve keeps an answer for 5 s by default
	validatePoll  = 30 * time.Second
	suiteTimeout  = 15 * time.Minute // of one answer
)

// Validator runs test suites on a node until they pass.
type Validator struct {
	Machine machine.Machine // its Exec may be nil
	// Checks asks the node's goss server. Checks may be nil.
	Checks interface {
		Check(ctx context.Context, node lifecycle.Node, suite string) (Answer, error)
	}
	Credentials lifecycle.Credentials // may be nil
	Kube        kube.API              // may be nil
	Suites      []string              // default: those of the node's role that have a transport
	RetryWindow time.Duration         // in which failed suites are retried; 0 runs each once
	Report      []func(*Report)
	// Waiver returns the reason for ignoring the failure of a test, or "".
	Waiver func(title string) string
}

func (c Validator) suiteNames() []string {
	if len(c.Suites) > 0 {
		return c.Suites
	}
	var names []string
	if c.Checks != nil {
		names = append(names, "ncn-healthcheck-"+string(c.Machine.Node.Role))
	}
	if c.Machine.Exec != nil {
		names = append(names, upgradeSuites+string(c.Machine.Node.Role))
	}
	return names
}

// CheckTransports refuses suites that cannot be run.
func (c Validator) CheckTransports(context.Context) error {
	if len(c.suiteNames()) == 0 {
		return lifecycle.Invalid.Errorf("Site.Goss and Site.Exec are nil; set one of them")
	}
	for _, name := range c.suiteNames() {
		switch overSSH := strings.HasPrefix(name, upgradeSuites); {
		case overSSH && c.Machine.Exec == nil:
			return lifecycle.Invalid.Errorf("Site.Exec is nil; set it")
		case !overSSH && c.Checks == nil:
			return lifecycle.Invalid.Errorf("Site.Goss is nil; set it")
		}
	}
	return nil
}

// RunSuitesStep returns the step "validate".
func (c Validator) RunSuitesStep() lifecycle.Step {
	return lifecycle.Step{
		ID: "validate", Effect: lifecycle.Read, Timeout: c.RetryWindow + suiteTimeout,
		Summary: "run the tests of " + c.Machine.Node.Name + " until they pass: " + strings.Join(c.suiteNames(), ", "),
		Help:    "Repair what the failed tests name, then continue the job.",
		Do:      c.validate,
	}
}

func (c Validator) validate(ctx context.Context) error {
	if err := c.CheckTransports(ctx); err != nil { // the run may have been resumed with another Site
		return err
	}
	v := &validation{config: c, before: map[string]Answer{}, report: Report{Host: c.Machine.Node.Name}}
	for _, name := range c.suiteNames() {
		unanswered := lifecycle.Unavailable.Errorf("no answer yet")
		v.report.Suites = append(v.report.Suites, Suite{Name: name, Tests: []Test{}, Err: unanswered})
	}
	err := v.runUntilPassed(ctx)
	for i := range v.report.Suites {
		if s := &v.report.Suites[i]; s.Err != nil {
			s.Problem = s.Err.Error()
		}
	}
	for _, tell := range c.Report {
		tell(&v.report)
	}
	return err
}

// validation is a running validation.
type validation struct {
	config Validator
	before map[string]Answer // by suite: time of the first request, and start of the tests in the last answer
	report Report
	waived []string // titles
}

func (v *validation) runUntilPassed(ctx context.Context) error {
	window := v.config.RetryWindow
	var err error
	if window == 0 {
		err = v.runOnce(ctx)
	} else {
		err = lifecycle.Wait(ctx, v.report.Host+" to pass its tests",
			cmp.Or(v.config.Machine.SitePollInterval, validatePoll), window, v.runFailedSuites)
	}
	if err != nil && (lifecycle.KindOf(err) != lifecycle.Timeout || ctx.Err() != nil) {
		return err
	}
	if v.report.Passed() {
		return nil
	}
	return lifecycle.Wrap(&lifecycle.Error{
		Kind: lifecycle.Timeout, Err: &ValidationError{Report: &v.report, RetriedFor: window},
	}, "ncn.Validate", v.report.Host)
}

// runOnce runs each suite once. A suite whose answer came from the cache of goss is requested
// again, until that cache has expired.
func (v *validation) runOnce(ctx context.Context) error {
	var expiry time.Time
	return lifecycle.Wait(ctx, v.report.Host+" to run its tests", time.Second, suiteTimeout,
		func(ctx context.Context) (bool, string, error) {
			isLastTry := !expiry.IsZero() && !time.Now().Before(expiry)
			_, why, err := v.runFailedSuites(ctx)
			if expiry.IsZero() {
				expiry = time.Now().Add(gossCache)
			}
			return isLastTry || !slices.ContainsFunc(v.report.Suites, Suite.isStale), why, err
		})
}

// runFailedSuites runs the suites that have not passed yet.
func (v *validation) runFailedSuites(ctx context.Context) (ok bool, why string, err error) {
	for i := range v.report.Suites {
		s := &v.report.Suites[i]
		if s.Requests > 0 && (s.hasPassed() || v.config.RetryWindow == 0 && !s.isStale()) {
			continue
		}
		if err := lifecycle.SafePoint(ctx); err != nil {
			return false, "", err
		}
		if err := v.runSuiteAndRecord(ctx, s); err != nil {
			return false, "", err
		}
	}
	why = v.describeFailures()
	return why == "", why, nil
}

// runSuiteAndRecord runs one suite. A returned error is final; temporary ones are stored in s.
func (v *validation) runSuiteAndRecord(ctx context.Context, s *Suite) error {
	within, cancel := context.WithTimeout(ctx, suiteTimeout)
	defer cancel()
	if s.Requests == 0 { // a node that does not answer takes minutes
		lifecycle.NotifyWaiting(ctx, "the suite "+s.Name, "")
	}
	answer, err := v.fetchSuiteResults(within, s.Name)
	if err == nil {
		err = answer.checkHasTests()
	}
	if err != nil && ctx.Err() != nil {
		return err // keep the earlier result
	}
	s.Requests++
	if err != nil {
		s.Err, s.Tests = err, []Test{}
		if isTemporary(err) {
			return nil
		}
		return err
	}
	tests := v.applyWaivers(ctx, answer.Tests)
	if strings.HasPrefix(s.Name, upgradeSuites) {
		v.excuseNodesReadyTest(ctx, tests)
		if ctx.Err() != nil && len(s.Tests) > 0 {
			return ctx.Err() // Kubernetes had no time to answer; keep the earlier result
		}
	}
	s.Err, s.Tests = v.checkNotStale(s.Name, answer), tests
	return nil
}

// excuseNodesReadyTest reports CSM's test of all Nodes as skipped, if this node is ready and
// Kubernetes explains the failure. That test fails for any cordon, even the one that stays until
// this validation has passed (csm-testing, goss-k8s-nodes-ready.yaml). The gates judge the other
// nodes.
func (v *validation) excuseNodesReadyTest(ctx context.Context, tests []Test) {
	isFailed := func(t Test) bool { return t.Failed() && strings.HasPrefix(t.Resource, "Command: k8s_nodes_ready:") }
	if v.config.Kube == nil || !slices.ContainsFunc(tests, isFailed) {
		return
	}
	nodes, _ := v.config.Kube.Nodes(ctx) // without an answer, the test stays failed
	var out []string
	isSelfReady := false
	for _, n := range nodes {
		isReady, _ := n.Ready()
		isSelfReady = isSelfReady || isReady && n.Name == v.report.Host
		if !isReady || n.Unschedulable {
			out = append(out, n.Name)
		}
	}
	if !isSelfReady || len(out) == 0 {
		return
	}
	why := printable.SanitizeLine(v.report.Host+" is ready; cordoned or not ready: "+strings.Join(out, ", "),
		maxMessage)
	for i, t := range tests {
		if isFailed(t) {
			tests[i].Skipped, tests[i].Message = true, why
		}
	}
	if len(v.waived) == 0 { // do not overwrite the remark about a waiver
		lifecycle.SetStepMessage(ctx, "the test of all Nodes is skipped: "+why)
	}
}

// applyWaivers reports failed tests that have a waiver as skipped.
func (v *validation) applyWaivers(ctx context.Context, tests []Test) []Test {
	tests = slices.Clone(tests)
	for i, t := range tests {
		if reason := v.config.Waiver(t.Title); reason != "" && t.Failed() {
			tests[i].Skipped, tests[i].Message = true,
				"waived ("+printable.SanitizeLine(reason, maxMessage)+"): "+t.Message
			v.waived = slices.Compact(slices.Sorted(slices.Values(append(v.waived, t.Title))))
			lifecycle.SetStepMessage(ctx, "failed, and waived: "+strings.Join(v.waived, "; "))
		}
	}
	return tests
}

// isTemporary reports whether the error may disappear when the node has finished starting: its
// services and the packages with the tests come late.
func isTemporary(err error) bool {
	switch lifecycle.KindOf(err) {
	case lifecycle.Unavailable, lifecycle.Timeout, lifecycle.Unknown:
		return true
	}
	return errors.As(err, new(*lifecycle.ExitError))
}

// checkNotStale refuses an answer that is older than the first request, or that repeats the test
// run of the previous answer. A cached answer that is newer than the first request is accepted.
func (v *validation) checkNotStale(suite string, a Answer) error {
	before, asked := v.before[suite]
	if !asked || a.Requested.Before(before.Requested) { // the node's clock was set back
		before.Requested = a.Requested
	}
	since := before.Requested
	if a.Started.Equal(before.Started) {
		since = a.Requested
	}
	v.before[suite] = Answer{Requested: before.Requested, Started: a.Started}
	if a.Started.IsZero() || !a.Started.Before(since) {
		return nil
	}
	return &StaleError{Suite: suite, Started: a.Started, Since: since}
}

// describeFailures describes the failing suites in one line, or returns "".
func (v *validation) describeFailures() string {
	for _, s := range v.report.Suites {
		if s.Err != nil {
			return s.Name + ": " + s.Err.Error()
		}
	}
	failed := v.report.Failed()
	switch len(failed) {
	case 0:
		return ""
	case 1:
		return failed[0].Title + ": " + failed[0].Message
	}
	return fmt.Sprintf("%s: %s; and %d more", failed[0].Title, failed[0].Message, len(failed)-1)
}

func (v *validation) fetchSuiteResults(ctx context.Context, suite string) (Answer, error) {
	if strings.HasPrefix(suite, upgradeSuites) {
		return v.runSuiteOverSSH(ctx, suite)
	}
	return v.config.Checks.Check(ctx, v.config.Machine.Node, suite)
}

// runSuiteOverSSH runs a suite over SSH, where nothing is cached.
func (v *validation) runSuiteOverSSH(ctx context.Context, suite string) (Answer, error) {
	password, err := v.networkSwitchPassword(ctx)
	if err != nil {
		return Answer{}, err
	}
	cmd := machine.ScriptCommand("ncn.validate", suite)
	cmd.Stdin = strings.NewReader(password.Reveal() + "\n")
	out, err := v.config.Machine.Run(ctx, cmd)
	var exit *lifecycle.ExitError
	if errors.As(err, &exit) {
		clean := *exit
		clean.Stderr = redactSecrets(clean.Stderr, password)
		return Answer{}, fmt.Errorf("the suite cannot be run: %w", &clean)
	}
	if err != nil {
		return Answer{}, err
	}
	a, err := Parse(out.Stdout, password)
	if err != nil {
		return Answer{}, fmt.Errorf("%w; it wrote %q", err,
			printable.SanitizeLine(redactSecrets(string(out.Stderr), password), maxMessage))
	}
	return a, nil
}

// networkSwitchPassword returns the password for a worker's tests of the switches (CASMINST-6734).
func (v *validation) networkSwitchPassword(ctx context.Context) (lifecycle.Secret, error) {
	if v.config.Machine.Node.Role != lifecycle.Worker || v.config.Credentials == nil {
		return lifecycle.Secret{}, nil
	}
	c, err := v.config.Credentials.Credential(ctx, SwitchAdmin)
	if errors.Is(err, lifecycle.NotFound) {
		return lifecycle.Secret{}, nil
	}
	if err == nil && strings.ContainsAny(c.Password.Reveal(), "\n\x00") {
		err = lifecycle.Invalid.Errorf("the password of %s contains a newline or NUL; correct it", SwitchAdmin)
	}
	return c.Password, err
}

// redactSecrets removes secrets from a program's output.
func redactSecrets(s string, secrets ...lifecycle.Secret) string {
	for _, secret := range secrets {
		s = secret.Redact(s)
	}
	return s
}
