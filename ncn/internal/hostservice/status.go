package hostservice

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/output"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// The states of a unit. services.sh also reports "stopped".
const (
	running   = "running"
	changing  = "changing"  // starting or stopping
	suspended = "suspended" // stopped by us
	idle      = "idle"      // not running, but its socket or timer can start it
)

// maxStatusLines keeps a node from filling the journal and the backup's record.
const maxStatusLines = 1000

// ErrNoUnit means that the node does not have a unit.
const ErrNoUnit = lifecycle.Sentinel("the node has no such unit")

// Status is the present state of a database on its node.
type Status struct {
	Database

	IsLink bool     // the directory is a symbolic link
	Mounts []string // mount points at or beneath the directory

	units    []unitState // the unit, followed by its parts; empty if the node does not have it
	affected []string    // the units that Stop stops
}

type unitState struct {
	name, state string
	uptime      time.Duration
}

// HasUnit reports whether the node has the database's unit.
func (s Status) HasUnit() bool { return len(s.units) > 0 }

// IsActive reports whether any unit of the database is running, starting or stopping.
func (s Status) IsActive() bool {
	return slices.ContainsFunc(s.units, func(u unitState) bool { return u.state == running || u.state == changing })
}

// IsSuspended reports whether [Stop] has stopped the database, and it is not running again.
func (s Status) IsSuspended() bool { return len(s.Running) > 0 && !s.IsActive() }

// ReadStatus returns the status of each database, in order. It uses only their Unit and Dir.
func ReadStatus(ctx context.Context, m machine.Machine, databases []Database) (all []Status, err error) {
	for _, s := range databases {
		listing, err := query(ctx, m, machine.ScriptCommand("ncn.services", "status", s.Unit, s.Dir))
		if err != nil {
			return nil, fmt.Errorf("cannot read the state of %s: %w", s.Unit, err)
		}
		status, err := parseStatus(s, listing)
		if err != nil {
			return nil, err
		}
		all = append(all, status)
	}
	return all, nil
}

// IsUnitActive reports whether a unit is running, starting or stopping.
func IsUnitActive(ctx context.Context, m machine.Machine, unit string) (bool, error) {
	all, err := ReadStatus(ctx, m, []Database{{Unit: unit}})
	if err != nil {
		return false, err
	}
	return all[0].IsActive(), nil
}

func query(ctx context.Context, m machine.Machine, cmd lifecycle.Command) (string, error) {
	cmd.ReadOnly = true
	out, err := machine.QueryWithTimeout(ctx, func(ctx context.Context) (lifecycle.Result, error) {
		return output.Collect(ctx, m.Run, cmd)
	})
	return string(out.Stdout), err
}

// parseStatus parses the output of services.sh.
func parseStatus(declared Database, listing string) (Status, error) {
	s := Status{Database: Database{Unit: declared.Unit, Dir: declared.Dir}}
	malformed := lifecycle.Precondition.Errorf("the state of %s is malformed; check systemctl on the node", s.Unit)
	if strings.Count(listing, "\n") > maxStatusLines {
		return Status{}, malformed
	}

	for line := range strings.Lines(listing) {
		kind, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
		first, rest, _ := strings.Cut(value, " ")
		switch kind {
		case "unit":
			if !unitName.MatchString(first) {
				return Status{}, malformed
			}
			s.addUnit(first, rest)
		case "affects":
			s.affected = append(s.affected, value)
		case "data":
			s.HasData = true
			if machine.IsSafeValue(value) {
				s.User, s.Group = first, rest
			}
		case "owns":
			if path.IsAbs(value) && machine.IsSafeValue(value) {
				s.Owned = append(s.Owned, path.Clean(value))
			}
		case "link":
			s.IsLink = true
		case "mount":
			s.Mounts = append(s.Mounts, value)
		case "replaced":
			s.Replaced = append(s.Replaced, fmt.Sprintf("%.4096s", strings.ToValidUTF8(value, "?")))
		}
	}
	return s, nil
}

func (s *Status) addUnit(name, stateAndSeconds string) {
	state, number, _ := strings.Cut(stateAndSeconds, " ")
	seconds, _ := strconv.Atoi(number)
	s.units = append(s.units, unitState{name: name, state: state, uptime: time.Duration(seconds) * time.Second})
	if state == running || state == changing || state == suspended {
		s.Running = append(s.Running, name)
	}
}

// CheckRunning returns a Precondition error unless each unit has been running for minUptime, or is
// waiting for its socket or timer. The minimum exposes a unit that crashes and is restarted.
func CheckRunning(ctx context.Context, m machine.Machine, units []string, minUptime time.Duration) error {
	for _, name := range units {
		found, err := ReadStatus(ctx, m, []Database{{Unit: name}})
		if err != nil {
			return err
		}
		if !found[0].HasUnit() {
			return lifecycle.Precondition.Errorf("%s ran before, but %w; install it", name, ErrNoUnit)
		}

		switch unit := found[0].units[0]; {
		case unit.state == idle: // its socket or timer will start it
		case unit.state != running:
			return lifecycle.Precondition.Errorf("%s ran before, but is not running; see journalctl -u %[1]s", name)
		case unit.uptime < minUptime:
			return lifecycle.Precondition.Errorf("%s has been running for less than %v", name, minUptime)
		}
	}
	return nil
}
