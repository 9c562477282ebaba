package main

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/term"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// progress shows the progress of runs. On a terminal, progress draws one line for each host, and updates the line. Elsewhere,
// progress prints one line for each event. progress is safe for concurrent use. Call close at the end.
type progress struct {
	app   *app
	ended func(rollout string) int // how many hosts of a rollout have ended before; nil means none
	many  bool                     // there may be several rollouts
	quit  chan struct{}
	wg    sync.WaitGroup
	once  sync.Once // starts the clock

	mu   sync.Mutex
	bars []*bar
}

// bar is the line of a host or of a rollout. For a rollout, index is the number of hosts that have ended.
type bar struct {
	host    string
	rollout bool
	run     string
	index   int
	total   int
	text    string
	since   time.Time // the run began, or was taken up
	step    time.Time // the step began
	until   time.Time // the run ended

	waits  string    // the line about what the step waits for
	told   string    // the last such line
	toldAt time.Time // zero: none in this step
}

// While a step waits, progress repeats the reason after waitAgain. When the reason changes, progress prints the new reason, but
// at most once in waitQuiet: while several nodes pull images, the reason changes many times a second.
const (
	waitQuiet = time.Second
	waitAgain = 30 * time.Second
)

// progress returns a progress with a line for each of these hosts.
func (a *app) progress(hosts ...string) *progress {
	p := &progress{app: a, quit: make(chan struct{})}
	for _, h := range hosts {
		p.bars = append(p.bars, &bar{host: h, text: "waits for its turn"})
	}
	return p
}

// bar returns the line that an event belongs to. For an event of another host or rollout, bar adds a line.
func (p *progress) bar(e lifecycle.Event) *bar {
	begins := e.Type == lifecycle.EventPlan && lifecycle.IsJob(e.Summary)
	for _, b := range p.bars {
		if b.rollout && b.run == e.Run || !b.rollout && !begins && b.host == e.Target {
			return b
		}
	}
	b := &bar{host: cmp.Or(e.Target, "jobs"), rollout: begins}
	if begins {
		b.host = "rollout"
		if p.many {
			b.host = e.Run
		}
		if p.ended != nil {
			b.index = p.ended(e.Run)
		}
	}
	p.bars = append(p.bars, b)
	return b
}

// observe shows an event. observe is a [lifecycle.Observer].
func (p *progress) observe(e lifecycle.Event) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch e.Type {
	case lifecycle.EventPlan:
		p.app.driving.Add(1)
	case lifecycle.EventEnd:
		p.app.driving.Add(-1)
	}
	b := p.bar(e)
	take := b.take
	if b.rollout {
		take = b.takeRollout
	}
	line := take(e)
	p.once.Do(p.tick)
	p.tell(b, line, e.Time)
	p.forget(b, e)
	p.draw()
}

// tell prints a line, unless bars are drawn. With --quiet, tell prints only long waits.
func (p *progress) tell(b *bar, line string, at time.Time) {
	if p.app.Quiet && (line != b.waits || at.Sub(b.step) < waitAgain) {
		return
	}
	if line != "" && (p.app.Quiet || !p.app.screen) {
		p.app.say("%s %s %s", at.Format("15:04:05"), clean(b.host), clean(line))
	}
}

// take updates the bar after an event, and returns the line to print, or "" when nothing is new.
func (b *bar) take(e lifecycle.Event) string {
	b.total = e.Total
	at := fmt.Sprintf("%d/%d %s", e.Index, e.Total, e.Step)
	switch e.Type {
	case lifecycle.EventPlan:
		b.run, b.since, b.step, b.until, b.text = e.Run, e.Time, e.Time, time.Time{}, "begins"
		return fmt.Sprintf("run %s: %s, steps: %d", e.Run, e.Summary, e.Total)
	case lifecycle.EventStep:
		b.index, b.step, b.waits, b.toldAt = e.Index, e.Time, "", time.Time{}
		b.text = e.Step + ": " + e.Summary
		return at + ": " + e.Summary
	case lifecycle.EventWait:
		if e.Step == "" {
			b.text = e.Detail
			return e.Detail
		}
		b.text = e.Step + ": waits for " + e.Detail
		b.waits = at + ": waits for " + e.Detail
		return b.remind(e.Time)
	case lifecycle.EventResult:
		b.waits = ""
		b.text = fmt.Sprintf("%s: %s", e.Step, cmp.Or(e.Detail, outcomeText(e.Outcome)))
		return fmt.Sprintf("%s: %s, %s", at, strings.TrimSuffix(outcomeText(e.Outcome)+": "+e.Detail, ": "), took(e.Time.Sub(b.step)))
	case lifecycle.EventEnd:
		b.until, b.text = e.Time, string(e.State)
		return fmt.Sprintf("run %s: %s, %s", e.Run, e.State, took(e.Time.Sub(b.since)))
	}
	return ""
}

// remind returns the line about what the step waits for, or "" when the line was printed a short time ago.
func (b *bar) remind(now time.Time) string {
	quiet := waitQuiet
	if b.waits == b.told {
		quiet = waitAgain
	}
	if b.waits == "" || !b.toldAt.IsZero() && now.Sub(b.toldAt) < quiet {
		return ""
	}
	b.told, b.toldAt = b.waits, now
	return b.waits
}

// takeRollout updates the bar after an event of the rollout itself, and returns the line to print.
func (b *bar) takeRollout(e lifecycle.Event) string {
	b.total = e.Total
	switch e.Type {
	case lifecycle.EventPlan:
		b.run, b.since, b.text = e.Run, e.Time, "begins"
		return fmt.Sprintf("run %s: hosts: %d", e.Run, e.Total)
	case lifecycle.EventStep:
		b.text = e.Step + " begins"
		return fmt.Sprintf("%s begins, host %d of %d", e.Step, e.Index, e.Total)
	case lifecycle.EventWait:
		b.text = e.Detail
		return e.Detail
	case lifecycle.EventResult:
		b.index++
		b.text = fmt.Sprintf("%s: %s", e.Step, outcomeText(e.Outcome))
		return fmt.Sprintf("%d/%d %s: %s", b.index, e.Total, e.Step, strings.TrimSuffix(outcomeText(e.Outcome)+": "+e.Detail, ": "))
	case lifecycle.EventEnd:
		b.until, b.text = e.Time, string(e.State)
		return fmt.Sprintf("run %s: %s, %s: %s", e.Run, e.State, took(e.Time.Sub(b.since)), e.Detail)
	}
	return ""
}

// forget removes the bar of a host of a rollout when the run of the host ends, and the bar of a rollout when there are several
// rollouts. Otherwise the bars could be more than the lines of the screen. The last state of the bar stays above the other
// bars.
func (p *progress) forget(b *bar, e lifecycle.Event) {
	stays := !b.rollout && !slices.ContainsFunc(p.bars, func(r *bar) bool { return r.rollout && e.Run == rollout.RunID(r.run, e.Target) })
	if e.Type != lifecycle.EventEnd || stays || b.rollout && !p.many {
		return
	}
	p.bars = slices.DeleteFunc(p.bars, func(one *bar) bool { return one == b })
	if p.app.screen && !p.app.Quiet {
		p.app.say("%s", clean(b.line(p.app.columns(), e.Time)))
	}
}

// outcomeText returns the words for an outcome.
func outcomeText(o lifecycle.Outcome) string {
	if o == lifecycle.OutcomeFound {
		return "was in place already"
	}
	return string(o)
}

// tick draws the bars again and again, so that the times on them go on, and repeats the reasons of long waits.
func (p *progress) tick() {
	p.wg.Go(func() {
		ticker := time.NewTicker(waitQuiet / 4)
		defer ticker.Stop()
		for {
			select {
			case <-p.quit:
				return
			case now := <-ticker.C:
				p.mu.Lock()
				for _, b := range p.bars {
					p.tell(b, b.remind(now), now)
				}
				p.draw()
				p.mu.Unlock()
			}
		}
	})
}

func (p *progress) draw() {
	if !p.app.screen || p.app.Quiet {
		return
	}
	var lines []string
	for _, b := range p.bars {
		lines = append(lines, b.line(p.app.columns(), time.Now()))
	}
	p.app.stderr.draw(lines)
}

// columns returns the width of the terminal.
func (a *app) columns() int {
	out, _ := a.stderr.w.(output)
	if f, ok := out.Writer.(*os.File); ok {
		if w, _, err := term.GetSize(int(f.Fd())); err == nil && w > 0 {
			return w
		}
	}
	return 80
}

// line returns the bar as a line of at most width-1 columns.
func (b *bar) line(width int, now time.Time) string {
	const cells = 14
	full := 0
	if b.total > 0 {
		full = cells * b.index / b.total
	}
	if !b.until.IsZero() {
		now = b.until
	}
	elapsed := "    -"
	if !b.since.IsZero() {
		elapsed = fmt.Sprintf("%5s", now.Sub(b.since).Round(time.Second))
	}
	s := fmt.Sprintf("%-10s [%s%s] %2d/%-2d %s  %s", b.host, strings.Repeat("#", full), strings.Repeat(".", cells-full), b.index, b.total, elapsed, b.text)
	return fit(clean(s), width)
}

// fit cuts a line to at most width-1 columns.
func fit(s string, width int) string {
	runes := []rune(s)
	if len(runes) >= width {
		runes = append(runes[:max(0, width-2)], '…')
	}
	return string(runes)
}

// close ends the drawing. The last bars stay on the screen.
func (p *progress) close() {
	close(p.quit)
	p.wg.Wait()
	p.app.stderr.leave()
}
