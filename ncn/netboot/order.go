package netboot

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/runquery"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

const (
	// maxFetches limits how often an installer can boot without asking to begin. This also limits
	// the events that a client without a ticket can create.
	maxFetches = 16
	// admissionLifetime is how long the safety checks made before Admit remain valid.
	admissionLifetime = 2 * time.Minute
	// actionPrefix marks the journal requests that hold events.
	actionPrefix = "netboot/"
)

type eventType string

// Events from the run's owner.
const (
	eventArm    eventType = "arm"
	eventAdmit  eventType = "admit"
	eventDisarm eventType = "disarm"
)

// Events from the node.
const (
	eventFetched eventType = "fetched"
	eventAsked   eventType = "asked"
	eventBegun   eventType = "begun"
	eventDone    eventType = "done"
	eventFailed  eventType = "failed"
)

// event is one change to an order. It is stored as a [journal.Request] in the node's run.
type event struct {
	Type eventType `json:"-"`
	Time time.Time `json:"-"`

	// Each comment names the event types that set the field.
	Terms    *terms   `json:"terms,omitempty"`    // arm
	Rev      int64    `json:"rev,omitempty"`      // arm, admit: the last record of the run at that time
	Ticket   string   `json:"ticket,omitempty"`   // fetched, asked: a hash
	Secret   string   `json:"secret,omitempty"`   // asked, begun, done, failed: a hash
	Devices  []string `json:"devices,omitempty"`  // asked
	Reason   string   `json:"reason,omitempty"`   // asked, if refused; failed
	HostKeys []string `json:"hostKeys,omitempty"` // done
}

// terms are the immutable part of an order. They hold everything that another controller needs to
// respond to the node.
type terms struct {
	ID             string       `json:"id"`
	Node           string       `json:"node"`
	Addrs          []netip.Addr `json:"addrs"`
	Image          ncn.ImageRef `json:"image"`
	UUID           string       `json:"uuid,omitempty"`
	Erase          []ncn.Disk   `json:"erase"`
	Keep           []ncn.Disk   `json:"keep,omitempty"`
	Mirror         int          `json:"mirror,omitempty"`
	AuthorizedKeys []string     `json:"authorizedKeys"`
	Fetched        int64        `json:"fetched"` // number of the node's armed boots before this order
}

// order is the state of a run's newest order. The zero value means that the run has none.
type order struct {
	terms
	run      string
	armedRev int64
	stage    ncn.InstallStage
	reason   string
	fetches  int64
	ticket   string // hash of the newest ticket
	secret   string // hash of the secret of the installer that has asked
	devices  []string
	hostKeys []string
	admit    event // the newest admission; zero before Admit
	disarmed bool

	// These fields come from the run's records.
	rev         int64 // revision of the last record
	runHasEnded bool  // since the order was armed; a retry does not revive the order
	handoverRev int64 // revision at which the run last changed owner or started ending
}

func (o *order) isArmed() bool { return o.stage == ncn.InstallArmed || o.stage == ncn.InstallAsking }

// isLive reports whether the node is served files.
func (o *order) isLive() bool { return o.isArmed() || o.mayWrite() }

// isAdmitted reports whether the run's current owner has admitted the order within
// admissionLifetime.
func (o *order) isAdmitted(now time.Time) bool {
	isRecent := now.Sub(o.admit.Time).Abs() < admissionLifetime
	return o.stage == ncn.InstallAsking && isRecent && o.admit.Rev >= o.handoverRev
}

// mayWrite reports whether the installer may be given its devices.
func (o *order) mayWrite() bool { return o.stage == ncn.InstallBegun && !o.disarmed && !o.runHasEnded }

func (o *order) refuse(reason string) {
	o.stage = ncn.InstallRefused
	o.reason = reason
}

// apply applies an event to the order. An event that lost a race is ignored.
func (o *order) apply(e event) {
	isFromInstaller := o.secret != "" && e.Secret == o.secret
	switch {
	case e.Type == eventArm && e.Terms != nil:
		*o = order{terms: *e.Terms, armedRev: e.Rev, stage: ncn.InstallArmed}
	case e.Type == eventDisarm:
		o.disarmed = true
		if o.isArmed() {
			o.refuse("the node was disarmed")
		}
	case e.Type == eventFetched && o.stage == ncn.InstallArmed:
		o.fetches++
		o.ticket = e.Ticket
		if o.fetches > maxFetches {
			o.refuse(fmt.Sprintf("the installer was booted %d times and never requested permission to erase: "+
				"check the console", maxFetches))
		}
	case e.Type == eventAsked && o.stage == ncn.InstallArmed && e.Ticket == o.ticket:
		o.stage = ncn.InstallAsking
		o.secret = e.Secret
		o.devices = e.Devices
		if e.Reason != "" {
			o.refuse(e.Reason)
		}
	case e.Type == eventAdmit && o.stage == ncn.InstallAsking:
		o.admit = e
	case e.Type == eventBegun && o.stage == ncn.InstallAsking && isFromInstaller && o.admit.Type != "":
		o.stage = ncn.InstallBegun
	case e.Type == eventDone && o.stage == ncn.InstallBegun && isFromInstaller:
		o.stage = ncn.InstallDone
		o.hostKeys = e.HostKeys
	case e.Type == eventFailed && o.stage == ncn.InstallBegun && isFromInstaller:
		o.stage = ncn.InstallFailed
		o.reason = e.Reason
	}
}

// applyRecords updates the order from the run's records.
func (o *order) applyRecords(records []journal.Record) {
	for _, r := range records {
		o.rev = r.Rev
		if r.Type == journal.RecordEnd && r.Rev >= o.armedRev {
			o.runHasEnded = true
		}
		if r.Type == journal.RecordResume || r.Type == journal.RecordEnding {
			o.handoverRev = r.Rev
		}
	}
	if o.runHasEnded && o.isArmed() {
		o.refuse("the run has ended")
	}
}

// orderReader is the read-only subset of a journal.
type orderReader interface {
	Find(context.Context, journal.Query) ([]journal.RunSummary, error)
	Records(ctx context.Context, run string) ([]journal.Record, error)
	Signals(ctx context.Context, run string) ([]journal.Request, error)
}

// readEvents returns a run's order from its events alone, ignoring the run's records.
func readEvents(ctx context.Context, j orderReader, run string) (*order, error) {
	requests, err := j.Signals(ctx, run)
	if err != nil {
		return nil, err
	}

	o := &order{}
	for _, r := range requests {
		name, isEvent := strings.CutPrefix(r.Action, actionPrefix)
		if !isEvent {
			continue
		}
		e := event{Type: eventType(name), Time: r.Time}
		if err := json.Unmarshal([]byte(r.Reason), &e); err != nil {
			return nil, lifecycle.Internal.Errorf("run %s has a corrupt request %s: %w", run, r.Action, err)
		}
		o.apply(e)
	}
	o.run = run
	return o, nil
}

// readOrder returns a run's order. The records must be read before the events: if the records show
// that the run has ended, and events read later show that the installation has not started, no
// server will ever hand out the devices.
func readOrder(ctx context.Context, j orderReader, run string) (*order, error) {
	records, err := j.Records(ctx, run)
	if err != nil {
		return nil, err
	}
	o, err := readEvents(ctx, j, run)
	if err != nil {
		return nil, err
	}
	o.applyRecords(records)
	return o, nil
}

// readNewestOrder returns the newest order of a node, or the zero order.
func readNewestOrder(ctx context.Context, j orderReader, node string) (*order, error) {
	runs, err := j.Find(ctx, runquery.Changes(node))
	if err != nil {
		return nil, err
	}
	for _, run := range slices.DeleteFunc(runs, func(r journal.RunSummary) bool { return r.ReadOnly }) {
		o, err := readEvents(ctx, j, run.Run)
		if err != nil {
			return nil, err
		}
		if o.Node == node {
			return readOrder(ctx, j, run.Run)
		}
	}
	return &order{}, nil
}

// appendFunc stores an event and returns the result of [readEvents] afterwards.
type appendFunc func(ctx context.Context, run string, e event) (*order, error)

// newAppendFunc returns an appendFunc that can send only the listed events.
func newAppendFunc(j journal.Journal, actor string, allowed ...eventType) appendFunc {
	return func(ctx context.Context, run string, e event) (*order, error) {
		if !slices.Contains(allowed, e.Type) {
			return nil, lifecycle.Internal.Errorf("%s must not send the event %q", actor, e.Type)
		}

		text, err := json.Marshal(e)
		if err != nil {
			return nil, err
		}
		err = j.Signal(ctx, run, journal.Request{
			Action: actionPrefix + string(e.Type), Actor: actor, Reason: string(text), Time: time.Now().UTC(),
		})
		if lifecycle.KindOf(err) == lifecycle.Unknown { // safe to retry: every caller re-reads the order first
			return nil, lifecycle.Unavailable.Errorf("%s", err.Error())
		}
		if err != nil {
			return nil, err
		}
		return readEvents(ctx, j, run)
	}
}

// hashOf returns the stored form of a ticket or secret. Both are random, so they need no salt.
func hashOf(secret string) string {
	sum := sha256.Sum256([]byte(secret))
	return hex.EncodeToString(sum[:])
}
