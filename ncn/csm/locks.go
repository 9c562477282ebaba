package csm

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/httpx"
	"github.com/ncnkit/lifecycle/power"
)

type hsmLocks struct {
	http *httpx.Client
	keys lifecycle.Credentials
}

// NewLocks returns a [power.Locks] backed by the Hardware State Manager (HSM):
//
//	ctl := power.Guard(ipmi.New(…), csm.NewLocks(cfg))
//
// HSM has separate locks for a BMC (x3000c0s7b0) and for each of its nodes (x3000c0s7b0n0 to n3).
// The client combines them: the BMC counts as locked if any of these components is locked,
// reserved, or has reservations disabled, unless Config.DeputyKeys has the key to that component's
// reservation.
//
// CSM recommends keeping management nodes and their BMCs locked, to protect them from the power
// control and firmware services. Those locks also block this program, unless it holds a reservation
// or the caller allows locked BMCs ([power.AllowLocked]). HSM does not report who locked a
// component.
//
// The client uses version 2 of the API (Cray-HPE/hms-smd, api/swagger_v2.yaml): POST
// {gateway}/apis/smd/hsm/v2/locks/status, and .../locks/service/reservations/check to validate
// deputy keys. Nothing is cached.
//
// Lookup errors: NotFound (HSM knows neither the BMC nor its nodes, as is common for ncn-m001),
// Invalid (the BMC's Name is not an xname), Internal (the response violates the API), and any error
// from Config.DeputyKeys except NotFound.
func NewLocks(cfg Config) power.Locks {
	return &hsmLocks{
		http: cfg.newServiceClient("HSM", "/apis/smd/hsm/v2", 1<<20),
		keys: cfg.DeputyKeys,
	}
}

// LookupLock returns the combined lock of the BMC and its nodes. The BMC's Name must be its xname.
// Errors:
//
//   - NotFound: HSM knows neither the BMC nor any of its nodes. In CSM this is common for ncn-m001,
//     whose BMC is on the site's network.
//   - Invalid: the BMC has no xname, or the service is not HSM.
//   - Internal: the response violates the HSM API. A guess could mistake a locked BMC for an
//     unlocked one.
//   - Unauthenticated, Denied, Unavailable, Canceled, Timeout.
//   - The errors of Config.DeputyKeys, except NotFound: a reservation without a key belongs to
//     another owner.
func (l *hsmLocks) LookupLock(ctx context.Context, bmc power.BMC) (power.Lock, error) {
	lock, err := l.queryHSMLock(ctx, bmc)
	return lock, lifecycle.Wrap(err, bmc.String())
}

// bmcXNamePattern matches the xname of a node's BMC in HMS's canonical form, without leading zeros.
var bmcXNamePattern = regexp.MustCompile(`^x(0|[1-9][0-9]{0,3})c(0|[1-9][0-9]?)s(0|[1-9][0-9]{0,2})b(0|[1-9][0-9]?)$`)

// maxNodesPerBMC is the maximum number of nodes behind one BMC (HPE Cray EX blades).
const maxNodesPerBMC = 4

func (l *hsmLocks) queryHSMLock(ctx context.Context, bmc power.BMC) (power.Lock, error) {
	if !bmcXNamePattern.MatchString(bmc.Name) { // an empty list of components would mean all components
		return power.Lock{}, lifecycle.Invalid.Errorf("%.64q is not the xname of a BMC, which HSM requires for "+
			"locks: set power.BMC.Name to one such as x3000c0s7b0", bmc.Name)
	}

	ids := []string{bmc.Name}
	for i := range maxNodesPerBMC {
		ids = append(ids, fmt.Sprintf("%sn%d", bmc.Name, i))
	}
	var response lockStatus
	body := struct{ ComponentIDs []string }{ids}
	_, err := l.http.Do(ctx, httpx.Request{
		Method: http.MethodPost, Path: "/locks/status", JSON: body, Repeatable: true,
	}, &response)
	if err != nil && !isNoComponentError(err) {
		return power.Lock{}, err
	}

	knowsNone := len(response.Components) == 0 && len(response.NotFound) > 0
	if isNoComponentError(err) || knowsNone {
		return power.Lock{}, lifecycle.NotFound.Errorf("HSM knows neither %s nor any of its nodes, so the lock is "+
			"unknown: see `cray hsm state components describe %s`", bmc.Name, bmc.Name)
	}
	if err := response.checkCoversComponents(ids); err != nil {
		return power.Lock{}, err
	}
	return l.combineLocks(ctx, response.Components)
}

// isNoComponentError reports whether err is the 400 response with which HSM says that it knows none
// of the components (sm.ErrCompLockV2NotFound).
func isNoComponentError(err error) bool {
	var status *httpx.StatusError
	return errors.As(err, &status) && status.Status == http.StatusBadRequest && status.Problem &&
		status.Detail == "Component not found"
}

// lockStatus is HSM's response (AdminStatusCheck_Response). Required fields are pointers, so that a
// missing one is noticed.
type lockStatus struct {
	Components []componentLock
	NotFound   []string
}

type componentLock struct {
	ID                           string
	Locked, Reserved             *bool
	ReservationDisabled          *bool
	CreationTime, ExpirationTime string // the reservation's lifetime, in RFC 3339
}

// checkCoversComponents rejects a response that does not cover exactly the requested components.
func (s lockStatus) checkCoversComponents(ids []string) error {
	fail := func(format string, args ...any) error {
		return lifecycle.Internal.Errorf(
			"HSM's response about locks "+format+": check the proxies between this program and HSM", args...)
	}
	seen := map[string]bool{}
	markSeen := func(id string) error {
		switch {
		case !slices.Contains(ids, id):
			return fail("includes %.64q, which was not requested", id)
		case seen[id]:
			return fail("has %s twice", id)
		}
		seen[id] = true
		return nil
	}

	for _, c := range s.Components {
		if err := markSeen(c.ID); err != nil {
			return err
		}
		if c.Locked == nil || c.Reserved == nil || c.ReservationDisabled == nil {
			return fail("is missing required fields of %s", c.ID)
		}
	}
	for _, id := range s.NotFound {
		if err := markSeen(id); err != nil {
			return err
		}
	}

	for _, id := range ids {
		if !seen[id] {
			return fail("leaves out %s", id)
		}
	}
	return nil
}

// combineLocks combines the locks of all components into one.
func (l *hsmLocks) combineLocks(ctx context.Context, all []componentLock) (power.Lock, error) {
	var lock power.Lock
	var locked, reserved, disabled []string
	var own *componentLock
	for _, c := range all {
		if !*c.Locked && !*c.Reserved && !*c.ReservationDisabled {
			continue
		}
		if *c.Reserved {
			ours, err := l.ownsReservation(ctx, c.ID)
			if err != nil {
				return power.Lock{}, err
			}
			if ours {
				own = &c
				continue
			}
			reserved = append(reserved, c.ID)
			lock.Since = parseTimeOrZero(c.CreationTime)
			lock.Until = parseTimeOrZero(c.ExpirationTime)
		}
		if *c.Locked {
			locked = append(locked, c.ID)
		}
		if *c.ReservationDisabled {
			disabled = append(disabled, c.ID)
		}
	}

	lock.Locked = len(locked) > 0
	lock.Reserved = len(reserved) > 0
	lock.Disabled = len(disabled) > 0
	const command = "`cray hsm locks %s create --component-ids %s`"
	switch {
	case lock.Reserved:
		lock.Remedy = fmt.Sprintf("`POST /apis/smd/hsm/v2/locks/reservations/remove` with {\"ComponentIDs\":[\"%s\"]}",
			strings.Join(reserved, `","`))
	case lock.Disabled:
		lock.Remedy = fmt.Sprintf(command, "repair", strings.Join(disabled, ","))
	case lock.Locked:
		lock.Remedy = fmt.Sprintf(command, "unlock", strings.Join(locked, ","))
	case own != nil:
		lock = power.Lock{
			Reserved: true, OwnReservation: true, Since: parseTimeOrZero(own.CreationTime),
			Until: parseTimeOrZero(own.ExpirationTime),
		}
	}
	return lock, nil
}

// parseTimeOrZero returns the zero time if text is malformed, because the result is only displayed.
func parseTimeOrZero(text string) time.Time {
	t, _ := time.Parse(time.RFC3339, text)
	return t
}

// ownsReservation reports whether DeputyKeys has a key that HSM accepts for the component's
// reservation.
func (l *hsmLocks) ownsReservation(ctx context.Context, id string) (bool, error) {
	if l.keys == nil {
		return false, nil
	}
	cred, err := l.keys.Credential(ctx, "deputy/"+id)
	switch {
	case lifecycle.KindOf(err) == lifecycle.NotFound:
		return false, nil
	case err != nil:
		return false, err
	case cred.Password.IsZero():
		return false, nil
	}

	type key struct{ ID, Key string }
	var response struct{ Success []struct{ ID string } } // a component with a wrong key is missing here
	_, err = l.http.Do(ctx, httpx.Request{
		Method: http.MethodPost, Path: "/locks/service/reservations/check",
		JSON:       struct{ DeputyKeys []key }{[]key{{id, cred.Password.Reveal()}}},
		Repeatable: true, Secrets: []lifecycle.Secret{cred.Password},
	}, &response)
	if err != nil {
		return false, err
	}
	return len(response.Success) == 1 && response.Success[0].ID == id, nil
}
