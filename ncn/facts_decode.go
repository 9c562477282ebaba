package ncn

import "encoding/json"

// decode reads the facts of a recorded plan. A plan from before planFacts.State has flags instead.
// Without them, a resumed run would skip checks, and take a dead or wiped node for a healthy one.
func (f *planFacts) decode(text json.RawMessage) error {
	if err := decodeKeepingNumbers(text, f); err != nil || f.State != (state{}) {
		return err
	}
	var was struct {
		Off, Silent, Unreachable, Alive, ServesUnreachable bool
		Wiped, AwaitsInstall, HalfBuilt, Armed             bool
	}
	if err := json.Unmarshal(text, &was); err != nil {
		return err
	}
	switch {
	case was.Off:
		f.State.Reachability = NodeOff
	case was.Silent, was.ServesUnreachable:
		f.State.Reachability = NodeAlive
	case was.Alive:
		f.State.Reachability = NodeDenied
	case was.Unreachable:
		f.State.Reachability = NodeUnreachable
	case f.Boot != "":
		f.State.Reachability = NodeReachable
	}
	switch {
	case was.Wiped, was.AwaitsInstall:
		f.State.System = SystemWiped
	case was.HalfBuilt && f.State.isReachable():
		f.State.System = SystemInstalled
	}
	f.State.Armed = was.Armed
	return nil
}
