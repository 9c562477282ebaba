package powertest

import (
	"context"

	"github.com/ncnkit/lifecycle/power"
)

// SystemUUID implements power.Controller. The call is not recorded, and Hook is not called.
func (m *Machine) SystemUUID(ctx context.Context, _ power.BMC) (string, error) {
	if err := ctx.Err(); err != nil {
		return "", err
	}
	return m.UUID, nil
}

// testSystemUUID reads the UUID while the machine is off, and while it is on.
func (s suite) testSystemUUID() {
	s.Helper()
	for _, state := range []power.State{power.Off, power.On} {
		s.driveToState(state)
		got, err := power.SystemUUID(s.Context(), s.Controller, s.BMC)
		switch {
		case err != nil:
			s.Errorf("SystemUUID of a machine that is %s: %v", state, err)
		case s.UUID != "" && !power.SameUUID(got, s.UUID):
			s.Errorf("SystemUUID of a machine that is %s = %q, want %s", state, got, s.UUID)
		}
	}
}
