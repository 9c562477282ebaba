package redfishserver

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"strings"

	"github.com/ncnkit/lifecycle/power"
)

// handleSystem responds to GET and PATCH of a ComputerSystem (DMTF DSP0268).
func (s *Server) handleSystem(ctx context.Context, e *Event, r *http.Request, path string) reply {
	switch {
	case path != pathSystem && !s.isListedSystem(path):
		return errorReply(http.StatusNotFound, "ResourceMissingAtURI",
			"The resource at the URI %s was not found.", path)
	case r.Method == http.MethodGet && path != pathSystem:
		return reply{
			body: jsonObject{
				"@odata.id": path, "Id": path[strings.LastIndex(path, "/")+1:],
				"UUID": "00000000-0000-0000-0000-000000000000", "SerialNumber": "other", "PowerState": "On",
			},
		}
	case r.Method == http.MethodGet:
		return s.handleGetSystem(ctx)
	case r.Method == http.MethodPatch && path == pathSystem:
		if s.cfg.Personality.WantsSettings {
			return errorReply(http.StatusMethodNotAllowed, "OperationNotAllowed",
				"The HTTP method is not allowed on this resource.")
		}
		return s.handlePatchBootOverride(ctx, e, r, func(ctx context.Context, b power.Boot) error {
			return s.cfg.Backend.SetBoot(ctx, s.cfg.BMC, b)
		})
	}
	return errorReply(http.StatusMethodNotAllowed, "OperationNotAllowed",
		"The HTTP method is not allowed on this resource.")
}

func (s *Server) isListedSystem(path string) bool {
	for i := range s.cfg.Personality.Systems {
		if path == fmt.Sprintf("%s/%d", pathSystems, i+1) {
			return true
		}
	}
	return false
}

func (s *Server) handleGetSystem(ctx context.Context) reply {
	state, err := s.cfg.Backend.State(ctx, s.cfg.BMC)
	if err != nil {
		return backendErrorReply(err)
	}
	override, err := s.cfg.Backend.BootOverride(ctx, s.cfg.BMC)
	if err != nil {
		return backendErrorReply(err)
	}
	id, err := s.systemUUID(ctx)
	if err != nil {
		return backendErrorReply(err)
	}

	body := jsonObject{
		"@odata.id":    pathSystem,
		"@odata.type":  "#ComputerSystem.v1_10_0.ComputerSystem",
		"Id":           "1",
		"Name":         s.cfg.BMC.String(),
		"SerialNumber": s.cfg.Serial,
		"PowerState":   s.reportedPowerState(state),
		"Boot":         s.bootOverrideJSON(override),
		"Actions":      jsonObject{"#ComputerSystem.Reset": s.resetActionJSON()},
	}
	if id != "" {
		body["UUID"] = id
	}
	if s.cfg.Personality.WantsSettings || s.cfg.Personality.ReadOnlySettings {
		body["@Redfish.Settings"] = jsonObject{"SettingsObject": jsonObject{"@odata.id": pathSettings}}
	}

	resp := reply{body: body}
	if s.cfg.Personality.WantsIfMatch {
		tag := s.currentETag()
		if s.cfg.Personality.WeakETag {
			tag = "W/" + tag
		}
		resp.header = http.Header{"Etag": {tag}}
	}
	return resp
}

func (s *Server) resetActionJSON() jsonObject {
	action := jsonObject{"target": pathReset}
	switch {
	case s.cfg.Personality.HasActionInfo:
		action["@Redfish.ActionInfo"] = pathInfo
	case !s.cfg.Personality.NoAllowable:
		action["ResetType@Redfish.AllowableValues"] = s.allowedResetTypes()
	}
	return action
}

func (s *Server) currentETag() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return fmt.Sprintf(`"%d"`, s.version)
}

// reportedPowerState returns the PowerState to report, which depends on the Personality.
func (s *Server) reportedPowerState(state power.State) any {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.shown < len(s.cfg.Personality.PowerStates) {
		s.shown++
		if word := s.cfg.Personality.PowerStates[s.shown-1]; word != "null" {
			return word
		}
		return nil
	}

	if s.cfg.Personality.FixedPowerState != "" {
		state = s.cfg.Personality.FixedPowerState
	}
	if state == power.On && s.stopping && s.cfg.Personality.ShowsPoweringOff {
		return "PoweringOff"
	}
	if state == power.On {
		return "On"
	}
	return "Off"
}

// systemUUID returns the UUID of the ComputerSystem.
func (s *Server) systemUUID(ctx context.Context) (string, error) {
	bmc := s.cfg.BMC
	bmc.Host = cmp.Or(bmc.Host, bmc.Name, "localhost") // package power requires a host
	return power.SystemUUID(ctx, s.cfg.Backend, bmc)
}
