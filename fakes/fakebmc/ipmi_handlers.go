package fakebmc

import (
	"context"
	"errors"

	"github.com/bougou/go-ipmi/pkg/command/chassis"
	"github.com/bougou/go-ipmi/pkg/handlers"
	"github.com/bougou/go-ipmi/pkg/types"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
)

// chassisActions are the chassis commands of IPMI v2.0, table 28-4.
var chassisActions = map[chassis.ChassisControl]power.Action{
	chassis.ChassisControlPowerDown:    power.ActionOff,
	chassis.ChassisControlPowerUp:      power.ActionOn,
	chassis.ChassisControlPowerCycle:   power.ActionCycle,
	chassis.ChassisControlHardReset:    power.ActionReset,
	chassis.ChassisControlSoftShutdown: power.ActionSoftOff,
}

// newHandlerRegistry returns go-ipmi's handlers, with the chassis commands of this package.
func (s *Server) newHandlerRegistry() *handlers.Registry {
	r := handlers.NewRegistry()
	handlers.RegisterAllHandlers(r)
	r.RegisterFunc(types.CommandGetChassisStatus, s.adaptToIPMIHandler(s.handleChassisStatus))
	r.RegisterFunc(types.CommandGetSystemGUID, s.adaptToIPMIHandler(s.handleSystemGUID))
	r.RegisterFunc(types.CommandChassisControl, s.adaptToIPMIHandler(s.handleChassisControl))
	r.RegisterFunc(types.CommandSetSystemBootOptions, s.adaptToIPMIHandler(s.handleSetBootOption))
	r.RegisterFunc(types.CommandGetSystemBootOptions, s.adaptToIPMIHandler(s.handleGetBootOption))

	builtIn := handlers.NewRegistry()
	handlers.RegisterSessionHandlers(builtIn)
	r.RegisterFunc(types.CommandCloseSession, s.closeSessionHandler(builtIn))
	if s.cfg.SuiteZero {
		r.RegisterFunc(types.CommandGetChannelCipherSuites, cipherSuitesWithZeroHandler(builtIn))
	}
	return r
}

// closeSessionHandler wraps go-ipmi's handler for Close Session, and reports the event.
func (s *Server) closeSessionHandler(builtIn *handlers.Registry) ipmiHandler {
	command := types.CommandCloseSession
	return func(ctx context.Context, h *handlers.HandlerContext, req []byte) ([]byte, types.CompletionCode, error) {
		data, code, err := builtIn.Dispatch(ctx, h, uint8(command.NetFn), command.ID, req)

		e := s.newEvent(h, SessionClosed)
		e.Code = byte(code)
		s.cfg.OnEvent(e)
		return data, code, err
	}
}

// cipherSuitesWithZeroHandler wraps go-ipmi's handler for Get Channel Cipher Suites, and adds
// suite 0 to the list.
func cipherSuitesWithZeroHandler(builtIn *handlers.Registry) ipmiHandler {
	command := types.CommandGetChannelCipherSuites
	return func(ctx context.Context, h *handlers.HandlerContext, req []byte) ([]byte, types.CompletionCode, error) {
		data, code, err := builtIn.Dispatch(ctx, h, uint8(command.NetFn), command.ID, req)

		isFirstPage := len(req) > 2 && req[2]&0x3f == 0
		if err == nil && code == types.CodeOK && isFirstPage {
			data = append(data, 0xc0, 0x00, 0x00) // the list fits into one response
		}
		return data, code, err
	}
}

// commandFunc serves one IPMI command. It fills in the event, and returns the response data or the
// backend's error.
type commandFunc func(ctx context.Context, e *Event, req []byte) ([]byte, error)

type ipmiHandler = func(context.Context, *handlers.HandlerContext, []byte) ([]byte, types.CompletionCode, error)

// adaptToIPMIHandler adapts a commandFunc to go-ipmi: calls have a time limit and end with Close,
// errors become completion codes or lost responses, and each request is reported to OnEvent.
func (s *Server) adaptToIPMIHandler(do commandFunc) ipmiHandler {
	return func(_ context.Context, h *handlers.HandlerContext, req []byte) ([]byte, types.CompletionCode, error) {
		if !s.registerCallUnlessClosed() {
			return nil, types.CodeNodeBusy, nil
		}
		defer s.calls.Done()
		ctx, cancel := context.WithTimeout(s.ctx, s.cfg.callTimeout)
		defer cancel()

		e := s.newEvent(h, "")
		data, err := do(ctx, &e, req)

		code := completionCodeOf(err)
		if shouldDropResponse(err) {
			e.Lost = true
			if h.Session != nil {
				s.wire.dropNextResponse(h.Session.GetAddr())
			}
		} else {
			e.Code = byte(code)
		}
		s.cfg.OnEvent(e)
		return data, code, nil
	}
}

func (s *Server) newEvent(h *handlers.HandlerContext, what EventType) Event {
	e := Event{BMC: s.cfg.BMC, Type: what}
	if h.Session != nil {
		e.Suite = cipherSuiteOf(h.Session.AuthAlg)
	}
	if h.User != nil {
		e.User = h.User.Name
	}
	return e
}

// shouldDropResponse reports whether the BMC sends no response for the error, because the response
// is lost or the BMC hangs.
func shouldDropResponse(err error) bool {
	switch lifecycle.KindOf(err) {
	case lifecycle.Unknown, lifecycle.Timeout, lifecycle.Canceled:
		return true
	}
	return false
}

// completionCodeOf returns the completion code (IPMI v2.0, table 5-2) for a backend's error.
func completionCodeOf(err error) types.CompletionCode {
	var code types.CompletionCode
	if errors.As(err, &code) {
		return code
	}

	switch lifecycle.KindOf(err) {
	case "":
		return types.CodeOK
	case lifecycle.Invalid:
		return types.CodeRequestDataFieldInvalid
	case lifecycle.Precondition, lifecycle.Conflict:
		return types.CodeNotSupported // 0xd5: "not supported in present state"
	case lifecycle.Unauthenticated, lifecycle.Denied:
		return types.CodeInsufficientPrivilege
	case lifecycle.NotFound:
		return types.CodeRequestedDataNotPresent
	case lifecycle.Unavailable:
		return types.CodeNodeBusy
	}
	return types.CodeUnspecifiedError
}

// handleChassisStatus responds to Get Chassis Status (IPMI v2.0 §28.2).
func (s *Server) handleChassisStatus(ctx context.Context, e *Event, _ []byte) ([]byte, error) {
	e.Type = StatusRead
	state, err := s.cfg.Backend.State(ctx, s.cfg.BMC)
	if err != nil {
		return nil, err
	}
	return (&chassis.GetChassisStatusResponse{PowerIsOn: state == power.On}).Pack(), nil
}

// handleChassisControl responds to Chassis Control (IPMI v2.0 §28.3).
func (s *Server) handleChassisControl(ctx context.Context, e *Event, req []byte) ([]byte, error) {
	e.Type = ChassisCommand
	var c chassis.ChassisControlRequest
	if err := c.Unpack(req); err != nil {
		return nil, types.CodeRequestDataTruncated
	}
	action, ok := chassisActions[c.ChassisControl]
	if !ok {
		return nil, types.CodeRequestDataFieldInvalid
	}
	e.Action = action

	s.mu.Lock()
	s.flags.onChassisCommand()
	s.mu.Unlock()
	return nil, s.cfg.Backend.Do(ctx, s.cfg.BMC, action)
}
