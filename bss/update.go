package bss

import (
	"context"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
)

const (
	maxAttempts = 8
	minPause    = 100 * time.Millisecond
	maxPause    = 5 * time.Second

	// settleTime is longer than the time between reading and storing an entry in the service, which
	// is a few milliseconds on etcd.
	settleTime = 500 * time.Millisecond
)

// Update changes the entry of host, and makes sure that the change persists. Update reads the
// entry, calls edit with a copy, writes only the changed fields, and reads the entry again after
// half a second. If the change was lost, Update tries up to 8 times, 0.1 to 5 s apart. If edit
// changes nothing, nothing is written, and Update returns at once.
//
// The delay is necessary because the service may be handling another write at the same time, such
// as that of a node that phones home, and then store the old entry again.
//
// edit must be idempotent, and must depend only on the entry: edit is called again for every entry
// that is read back. Errors of edit are returned. Updates of one host through one client are
// serialized and take half a second each, so combine related changes in one edit.
//
// An edit that loses metal.no-wipe=1, for example by replacing Params, is Invalid, because the node
// would erase its disks. To arm a node, set metal.no-wipe=0 or call [ArmDiskWipe].
//
// Errors have these kinds: Invalid for a change that a patch cannot express (clearing params,
// kernel or initrd; changing hosts, macs, nids or phone-home; null in cloud-init data); NotFound
// when there is no entry; Conflict when the change was lost after every attempt, with the names of
// the lost fields; Unknown when a write was sent, and the entry could not be read back; and the
// kinds of the API. When a response is lost, Update reads the entry before it writes again.
func Update(ctx context.Context, api API, host string, edit func(*Entry) error) error {
	u := &updater{api: api, host: host, edit: edit}
	if err := u.validate(); err != nil {
		return err
	}

	for n := range maxAttempts {
		if n > 0 {
			if err := u.waitBackoff(ctx, n); err != nil {
				return err
			}
		}

		done, err := u.patchOnceAndVerify(ctx)
		if err != nil {
			return err
		}
		if done {
			return nil
		}
	}
	return u.attemptsExhaustedError()
}

// updater holds the state of one call of Update.
type updater struct {
	api  API
	host string
	edit func(*Entry) error

	pendingFields []string // fields that still differed at the last read
	unverified    bool     // a write was sent, and the entry not yet read back
	lastErr       error    // error of the last failed write or read
}

func (u *updater) validate() error {
	switch {
	case u.api == nil:
		return u.errorf(lifecycle.Invalid, "the API is nil: set one, such as bss.New(…)")
	case u.edit == nil:
		return u.errorf(lifecycle.Invalid, "edit is nil: pass a function")
	}
	return lifecycle.Wrap(CheckHostName(u.host), "")
}

func (u *updater) errorf(kind lifecycle.Kind, format string, args ...any) error {
	return lifecycle.Wrap(kind.Errorf(format, args...), u.host)
}

// patchOnceAndVerify reads the entry, writes what still differs, and reads again after settleTime.
// If done is false and err is nil, the caller tries again.
func (u *updater) patchOnceAndVerify(ctx context.Context) (done bool, err error) {
	unlock, err := u.api.Lock(ctx, u.host)
	if err != nil {
		return false, lifecycle.Wrap(err, u.host)
	}
	defer unlock()

	patch, err := u.readAndDiff(ctx)
	if err != nil {
		return false, u.handleReadError(ctx, err)
	}
	if len(u.pendingFields) == 0 {
		return true, nil
	}

	u.unverified = true
	u.lastErr = u.api.Patch(ctx, patch)
	switch kind := lifecycle.KindOf(u.lastErr); kind {
	case "", lifecycle.Unknown, lifecycle.Unavailable: // reading back shows whether the write happened
	case lifecycle.NotFound, lifecycle.Invalid:
		return false, u.errorf(kind,
			"the service has the entry, but refuses to change %s: %w; some versions of OpenCHAMI/bss do: store the "+
				"whole entry with Put, then read it back, because they may drop its cloud-init data",
			u.pendingFieldNames(), u.lastErr)
	default:
		return false, u.wrapError(u.lastErr)
	}

	if err := u.sleepOrCancel(ctx, settleTime, "to see whether "+u.pendingFieldNames()+" stays"); err != nil {
		return false, err
	}
	if _, err := u.readAndDiff(ctx); err != nil {
		return false, u.handleReadError(ctx, err)
	}
	return len(u.pendingFields) == 0, nil
}

// readAndDiff reads the entry, and returns what edit would still change.
func (u *updater) readAndDiff(ctx context.Context) (Patch, error) {
	before, err := u.api.Get(ctx, u.host)
	if err != nil {
		return Patch{}, err
	}
	if err := normalizeCloudInit(&before); err != nil {
		return Patch{}, u.errorf(lifecycle.Internal, "the entry cannot be copied: %w", err)
	}
	u.unverified = false

	after := cloneEntry(before)
	if err := u.edit(&after); err != nil {
		return Patch{}, err
	}
	if err := normalizeCloudInit(&after); err != nil {
		return Patch{}, u.errorf(lifecycle.Invalid, "cloud-init cannot be written as JSON: %w", err)
	}
	if armsImplicitly(before, after) {
		return Patch{}, u.errorf(lifecycle.Invalid,
			"without metal.no-wipe=1, the node would erase its disks at its next boot: keep that parameter, or "+
				"call ArmDiskWipe first if that is intended")
	}

	patch, names, err := diffEntries(u.host, before, after)
	u.pendingFields = names
	return patch, err
}

// handleReadError handles a failed read. After a write, it returns nil for temporary failures, so
// that the caller tries again; any other failure makes the outcome Unknown.
func (u *updater) handleReadError(ctx context.Context, err error) error {
	if !u.unverified {
		return u.wrapError(err)
	}
	if ctx.Err() == nil && lifecycle.KindOf(err) == lifecycle.Unavailable {
		u.lastErr = err
		return nil
	}
	return u.errorf(lifecycle.Unknown,
		"%s was written, but could not be read back (%w): check the entry before continuing",
		u.pendingFieldNames(), err)
}

func (u *updater) wrapError(err error) error {
	if lifecycle.KindOf(err) == lifecycle.NotFound {
		return u.errorf(lifecycle.NotFound, "%w: check the xname; for a new node, create the entry first", err)
	}
	return lifecycle.Wrap(err, u.host)
}

// attemptsExhaustedError returns the error after the last attempt.
func (u *updater) attemptsExhaustedError() error {
	missing := u.pendingFieldNames()
	switch {
	case u.unverified:
		return u.errorf(lifecycle.Unknown,
			"%s was written, but could not be read back in %d attempts (%w): check the entry before continuing",
			missing, maxAttempts, u.lastErr)
	case u.lastErr != nil:
		return u.errorf(lifecycle.KindOf(u.lastErr), "%s was not changed after %d attempts: %w", missing,
			maxAttempts, u.lastErr)
	}
	return u.errorf(lifecycle.Conflict,
		"the change of %s was lost %d times: find out which other program writes this entry, or whether the service "+
			"drops this field", missing, maxAttempts)
}

// waitBackoff waits before attempt n, counted from 0.
func (u *updater) waitBackoff(ctx context.Context, n int) error {
	d := min(minPause<<min(n-1, 16), maxPause)
	return u.sleepOrCancel(ctx, d/2+rand.N(d/2), "to write "+u.pendingFieldNames()+" again")
}

// pendingFieldNames names the fields that still differ.
func (u *updater) pendingFieldNames() string { return strings.Join(u.pendingFields, ", ") }

// sleepOrCancel waits for d, or fails when ctx ends first.
func (u *updater) sleepOrCancel(ctx context.Context, d time.Duration, why string) error {
	if clock.Sleep(ctx, d) == nil {
		return nil
	}
	kind := lifecycle.KindOf(ctx.Err())
	if u.unverified {
		kind = lifecycle.Unknown
	}
	return u.errorf(kind, "stopped while waiting %s: %w", why, ctx.Err())
}

// normalizeCloudInit replaces e's cloud-init data by a decoded copy, so that two entries can be
// compared.
func normalizeCloudInit(e *Entry) error {
	for _, m := range []*map[string]any{&e.CloudInit.MetaData, &e.CloudInit.UserData} {
		if *m == nil {
			continue
		}
		v, err := normalizeJSON(*m)
		if err != nil {
			return err
		}
		*m = v.(map[string]any)
	}
	return nil
}

// cloneEntry returns a deep copy of a normalized entry.
func cloneEntry(e Entry) Entry {
	e.Hosts = slices.Clone(e.Hosts)
	e.MACs = slices.Clone(e.MACs)
	e.NIDs = slices.Clone(e.NIDs)
	e.CloudInit.MetaData, _ = cloneJSONValue(e.CloudInit.MetaData).(map[string]any)
	e.CloudInit.UserData, _ = cloneJSONValue(e.CloudInit.UserData).(map[string]any)
	return e
}

func cloneJSONValue(v any) any {
	switch v := v.(type) {
	case map[string]any:
		if v == nil {
			return v
		}
		m := make(map[string]any, len(v))
		for key, member := range v {
			m[key] = cloneJSONValue(member)
		}
		return m
	case []any:
		s := make([]any, len(v))
		for i, element := range v {
			s[i] = cloneJSONValue(element)
		}
		return s
	}
	return v
}
