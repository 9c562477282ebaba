package ncn

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
)

// ValidateArgs configures the validation of a node. The journal keeps it as JSON.
type ValidateArgs struct {
	// Suites are the test suites to run. Suites named ncn-upgrade-tests-* run over SSH, all others through Site.Checks. Default:
	// ncn-healthcheck-ROLE and ncn-upgrade-tests-ROLE for the node's role, if the site has the transport for them. The suites
	// ncn-healthcheck-ROLE-single test the whole cluster, and run only if they are named.
	Suites []string `json:"suites,omitempty"`
	// Seconds limits the time in which failed suites are retried. Default: one hour, as in CSM's worker workflow.
	Seconds int `json:"seconds,omitempty"`
	// Once runs every suite once, without retries. An answer from the cache of goss is asked for again when the cache has expired, at
	// most 6 s later.
	Once bool `json:"once,omitempty"`
}

// check accepts a nil a.
func (a *ValidateArgs) check() error {
	if a == nil {
		return nil
	}
	if a.Seconds < 0 || a.Once && a.Seconds > 0 {
		return lifecycle.Invalid.Errorf("validate has seconds %d and once %v: set a positive number of seconds, or once, not both",
			a.Seconds, a.Once)
	}
	for i, name := range a.Suites {
		switch {
		case !suiteName.MatchString(name):
			return lifecycle.Invalid.Errorf("%.100q is not the name of a suite: want one such as ncn-healthcheck-worker", name)
		case slices.Contains(a.Suites[:i], name):
			return lifecycle.Invalid.Errorf("the suite %s is named twice", name)
		}
	}
	return nil
}

// Report is the result of a validation.
type Report struct {
	Host   string  `json:"host"`
	Suites []Suite `json:"suites"`
}

// Failed returns the failed tests, with the names of their suites before the titles.
func (r *Report) Failed() []Test {
	var failed []Test
	for _, s := range r.Suites {
		for _, t := range s.Tests {
			if t.Failed() {
				t.Title = s.Name + ": " + t.Title
				failed = append(failed, t)
			}
		}
	}
	return failed
}

// Passed reports whether every suite has given a current answer, and no test has failed.
func (r *Report) Passed() bool {
	return len(r.Suites) > 0 && !slices.ContainsFunc(r.Suites, func(s Suite) bool { return !s.passed() })
}

// Suite is the result of one suite.
type Suite struct {
	Name  string `json:"name"`
	Asked int    `json:"asked"` // number of requests
	Tests []Test `json:"tests"` // of the last answer
	// Err tells why the last answer does not count, such as a [StaleError], or why there is none. Problem is its text.
	Err     error  `json:"-"`
	Problem string `json:"problem,omitempty"`
}

// passed also checks Problem, because JSON does not contain Err.
func (s Suite) passed() bool {
	return s.Err == nil && s.Problem == "" && !slices.ContainsFunc(s.Tests, Test.Failed)
}

// stale reports whether the last answer was from a cache.
func (s Suite) stale() bool { return errors.As(s.Err, new(*StaleError)) }

// ValidationError is the cause of a failed validation. It unwraps to the Err of each suite.
type ValidationError struct {
	Report *Report
	For    time.Duration // time of the retries; 0 for a single request
}

// Error names the tests that failed, at most five of them, and the suites that did not answer.
func (e *ValidationError) Error() string {
	failed, total := e.Report.Failed(), 0
	var parts []string
	for _, s := range e.Report.Suites {
		total += len(s.Tests)
		if s.Err != nil {
			parts = append(parts, s.Name+": "+s.Err.Error())
		}
	}
	const most = 5
	for i, t := range failed {
		if i == most {
			parts = append(parts, fmt.Sprintf("and %d more", len(failed)-most))
			break
		}
		parts = append(parts, t.Title+": "+t.Message)
	}
	head := fmt.Sprintf("%d of %d tests failed", len(failed), total)
	if total == 0 {
		head = "no test was run"
	}
	if e.For > 0 {
		head += fmt.Sprintf(", retried for %v", e.For)
	}
	return head + ": " + strings.Join(parts, "; ") + "; repair the node, and validate it again"
}

// Unwrap returns the errors of the suites.
func (e *ValidationError) Unwrap() []error {
	var errs []error
	for _, s := range e.Report.Suites {
		if s.Err != nil {
			errs = append(errs, s.Err)
		}
	}
	return errs
}

// StaleError is the error of a suite whose answer is from a cache, and older than the validation. By default, goss serve keeps
// answers for 5 s, and with --cache 0s for ever.
type StaleError struct {
	Suite   string
	Started time.Time // when the tests ran
	Since   time.Time // earliest accepted time; both by the node's clock
}

// Error tells the age of the answer, and how to change the cache.
func (e *StaleError) Error() string {
	return fmt.Sprintf("the tests ran at %s, before the request at %s: the answer is from a cache; start goss serve with a --cache such as 1s, because 0s keeps answers for ever",
		e.Started.UTC().Format(time.RFC3339), e.Since.UTC().Format(time.RFC3339))
}

// Validate runs the test suites for a node's role, and changes nothing. Suites that fail are retried every Site.Poll, or every 30
// s, for up to an hour, or the time of [Validating]. [Reporting] receives the result of each test.
//
// Validate does not lock the node: it neither blocks nor waits for a run that changes the node.
//
// Cached answers from before the request do not count, because they may be from before a reboot.
//
// Suites over SSH run as installed on the node. Tests of the switches receive the password [SwitchAdmin] from Site.Credentials on
// standard input.
//
// Errors: Timeout (wraps a [ValidationError]: tests fail, answers are stale, or there is no answer), Invalid (no transport for a
// suite; a malformed name), NotFound (the node has no such suite), Internal (the answer is not from goss, or no test was run),
// Denied.
func Validate(ctx context.Context, h Host, opts ...Option) error {
	return h.run(ctx, "ncn.Validate", OpValidate, opts)
}

// SwitchAdmin is the name of the switch administrator's password in Site.Credentials. Without it, the tests that need it fail.
const SwitchAdmin = "switch-admin"

const (
	upgradeSuites  = "ncn-upgrade-tests-"
	gossCache      = 6 * time.Second // goss serve keeps an answer for 5 s by default
	validateWindow = time.Hour
	validatePoll   = 30 * time.Second
	suiteTimeout   = 15 * time.Minute // of one answer
)

var suiteName = regexp.MustCompile(`^[a-z0-9][a-z0-9-]{0,99}$`)

func (w *work) validateSteps() []lifecycle.Step {
	if !w.validates() {
		return nil
	}
	return []lifecycle.Step{w.validateStep()}
}

// validates reports whether the plan has a validation.
func (w *work) validates() bool {
	return w.verb == "ncn.validate" || w.verb == "ncn.rebuild" && (w.args.Validate != nil || w.counts("Checks"))
}

func (w *work) validateArgs() ValidateArgs {
	if w.args.Validate == nil {
		return ValidateArgs{}
	}
	return *w.args.Validate
}

func (w *work) suites() []string {
	if named := w.validateArgs().Suites; len(named) > 0 {
		return named
	}
	var names []string
	if w.site.Checks != nil {
		names = append(names, "ncn-healthcheck-"+string(w.args.Role))
	}
	if w.site.Exec != nil {
		names = append(names, upgradeSuites+string(w.args.Role))
	}
	return names
}

// checkValidate refuses invalid arguments at planning.
func (w *work) checkValidate() error {
	const op = "ncn.plan"
	if !w.validates() {
		return nil
	}
	suites := w.suites()
	if len(suites) == 0 {
		return lifecycle.Errorf(lifecycle.Invalid, op, "", "Site.Checks and Site.Exec are nil; set one of them")
	}
	for _, name := range suites {
		leads := transport{"Checks", w.site.Checks}
		if strings.HasPrefix(name, upgradeSuites) {
			leads = transport{"Exec", w.site.Exec}
		}
		if err := need("ncn.Site", "", leads); err != nil {
			return err
		}
	}
	return nil
}

// isOn refuses to validate a node that its BMC calls off. A BMC that does not answer refuses nothing.
func (w *work) isOn(ctx context.Context) error {
	if w.verb != "ncn.validate" || isNil(w.site.Power) {
		return nil
	}
	if state, err := w.site.Power.State(ctx, w.bmc()); err == nil && state == power.Off {
		return lifecycle.Errorf(lifecycle.Precondition, "ncn.plan", "", "%s is off: turn it on, and validate it then", w.facts.Node.Name)
	}
	return nil
}

func (w *work) validateStep() lifecycle.Step {
	return lifecycle.Step{
		ID: "validate", Effect: lifecycle.Read, Timeout: w.window() + suiteTimeout,
		Summary: "run the tests of " + w.facts.Node.Name + " until they pass: " + strings.Join(w.suites(), ", "),
		Do:      w.validate,
	}
}

// window returns the time in which failed suites are retried.
func (w *work) window() time.Duration {
	a := w.validateArgs()
	if a.Once {
		return 0
	}
	return or(time.Duration(a.Seconds)*time.Second, validateWindow)
}

func (w *work) validate(ctx context.Context) error {
	if err := w.checkValidate(); err != nil { // the run may have been resumed with another Site
		return err
	}
	v := &validation{work: w, before: map[string]Answer{}, report: Report{Host: w.facts.Node.Name}}
	for _, name := range w.suites() {
		v.report.Suites = append(v.report.Suites, Suite{Name: name, Tests: []Test{}, Err: lifecycle.Errorf(lifecycle.Unavailable, "", "", "no answer yet")})
	}
	err := v.run(ctx)
	for i := range v.report.Suites {
		if s := &v.report.Suites[i]; s.Err != nil {
			s.Problem = s.Err.Error()
		}
	}
	for _, tell := range w.report {
		tell(&v.report)
	}
	return err
}

// validation is a running validation.
type validation struct {
	*work
	before map[string]Answer // by suite: time of the first request, and start of the tests in the last answer
	report Report
}

func (v *validation) run(ctx context.Context) error {
	window := v.window()
	var err error
	if window == 0 {
		err = lifecycle.Wait(ctx, v.report.Host+" to run its tests anew", time.Second, gossCache, func(ctx context.Context) (bool, string, error) {
			_, why, err := v.look(ctx)
			return !slices.ContainsFunc(v.report.Suites, Suite.stale), why, err
		})
	} else {
		err = lifecycle.Wait(ctx, v.report.Host+" to pass its tests", or(v.site.Poll, validatePoll), window, v.look)
	}
	if err != nil && (lifecycle.KindOf(err) != lifecycle.Timeout || ctx.Err() != nil) {
		return err
	}
	if v.report.Passed() {
		return nil
	}
	return lifecycle.Wrap(&lifecycle.Error{Kind: lifecycle.Timeout, Err: &ValidationError{Report: &v.report, For: window}}, "ncn.Validate", v.report.Host)
}

// look runs the suites that have not passed yet.
func (v *validation) look(ctx context.Context) (ok bool, why string, err error) {
	for i := range v.report.Suites {
		s := &v.report.Suites[i]
		if s.Asked > 0 && (s.passed() || v.window() == 0 && !s.stale()) {
			continue
		}
		if err := lifecycle.SafePoint(ctx); err != nil {
			return false, "", err
		}
		if err := v.ask(ctx, s); err != nil {
			return false, "", err
		}
	}
	why = v.why()
	return why == "", why, nil
}

// ask runs one suite. A returned error is final; temporary ones are stored in s.
func (v *validation) ask(ctx context.Context, s *Suite) error {
	within, cancel := context.WithTimeout(ctx, suiteTimeout)
	defer cancel()
	if s.Asked == 0 { // a node that does not answer takes minutes
		lifecycle.Notify(ctx, "the suite "+s.Name, "")
	}
	answer, err := v.answer(within, s.Name)
	if err == nil {
		err = answer.check()
	}
	if err != nil && ctx.Err() != nil {
		return err // keep the earlier result
	}
	s.Asked++
	if err != nil {
		s.Err, s.Tests = err, []Test{}
		if isTemporary(err) {
			return nil
		}
		return err
	}
	s.Err, s.Tests = v.stale(s.Name, answer), answer.Tests
	return nil
}

// isTemporary reports whether the error may disappear when the node has finished starting: its services and the packages with the
// tests come late.
func isTemporary(err error) bool {
	switch lifecycle.KindOf(err) {
	case lifecycle.Unavailable, lifecycle.Timeout, lifecycle.Unknown:
		return true
	}
	return errors.As(err, new(*lifecycle.ExitError))
}

// stale refuses an answer that is older than the first request, or that is the same run of the tests as the answer before.
// Answers younger than the first request may come from a cache.
func (v *validation) stale(suite string, a Answer) error {
	before, asked := v.before[suite]
	if !asked || a.Asked.Before(before.Asked) { // the node's clock was set back
		before.Asked = a.Asked
	}
	since := before.Asked
	if a.Started.Equal(before.Started) {
		since = a.Asked
	}
	v.before[suite] = Answer{Asked: before.Asked, Started: a.Started}
	if a.Started.IsZero() || !a.Started.Before(since) {
		return nil
	}
	return &StaleError{Suite: suite, Started: a.Started, Since: since}
}

// why describes the failing suites in one line, or returns "".
func (v *validation) why() string {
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

func (v *validation) answer(ctx context.Context, suite string) (Answer, error) {
	if strings.HasPrefix(suite, upgradeSuites) {
		return v.runSuite(ctx, suite)
	}
	return v.site.Checks.Check(ctx, v.facts.Node, suite)
}

// runSuite runs a suite over SSH, where nothing is cached.
func (w *work) runSuite(ctx context.Context, suite string) (Answer, error) {
	password, err := w.switchPassword(ctx)
	if err != nil {
		return Answer{}, err
	}
	cmd := command("ncn.validate", suite)
	cmd.Stdin = strings.NewReader(password.Reveal() + "\n")
	out, err := w.site.Exec.Run(ctx, w.facts.Node, cmd)
	var exit *lifecycle.ExitError
	if errors.As(err, &exit) {
		clean := *exit
		clean.Stderr = hide(clean.Stderr, password)
		return Answer{}, fmt.Errorf("the suite cannot be run: %w", &clean)
	}
	if err != nil {
		return Answer{}, explainExec(err, w.facts.Node.Name)
	}
	a, err := parseGoss(out.Stdout, password)
	if err != nil {
		return Answer{}, fmt.Errorf("%w; it wrote %q", err, oneLine(hide(string(out.Stderr), password), maxMessage))
	}
	return a, nil
}

// switchPassword returns the password for a worker's tests of the switches (CASMINST-6734).
func (w *work) switchPassword(ctx context.Context) (lifecycle.Secret, error) {
	if w.args.Role != Worker || w.site.Credentials == nil {
		return lifecycle.Secret{}, nil
	}
	c, err := w.site.Credentials.Credential(ctx, SwitchAdmin)
	if errors.Is(err, lifecycle.NotFound) {
		return lifecycle.Secret{}, nil
	}
	if err == nil && strings.ContainsAny(c.Password.Reveal(), "\n\x00") {
		err = lifecycle.Errorf(lifecycle.Invalid, "ncn.Validate", w.facts.Node.Name, "the password of %s contains a newline or NUL; correct it", SwitchAdmin)
	}
	return c.Password, err
}

// hide removes secrets from a program's output.
func hide(s string, secrets ...lifecycle.Secret) string {
	for _, secret := range secrets {
		s = secret.Redact(s)
	}
	return s
}
