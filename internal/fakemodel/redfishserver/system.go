package redfishserver

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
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
	kept, err := s.cfg.Backend.BootOverride(ctx, s.cfg.BMC)
	if err != nil {
		return backendErrorReply(err)
	}
	id, err := s.systemUUID(ctx)
	if err != nil {
		return backendErrorReply(err)
	}
	body := jsonObject{
		"@odata.id": pathSystem, "@odata.type": "#ComputerSystem.v1_10_0.ComputerSystem", "Id": "1",
		"Name":         s.cfg.BMC.String(),
		"SerialNumber": s.cfg.Serial, "PowerState": s.reportedPowerState(state), "Boot": s.bootOverrideJSON(kept),
		"Actions": jsonObject{"#ComputerSystem.Reset": s.resetActionJSON()},
	}
	if id != "" {
		body["UUID"] = id
	}
	if s.cfg.Personality.WantsSettings || s.cfg.Personality.ReadOnlySettings {
		body["@Redfish.Settings"] = jsonObject{"SettingsObject": jsonObject{"@odata.id": pathSettings}}
	}
	a := reply{body: body}
	if s.cfg.Personality.WantsIfMatch {
		tag := s.currentETag()
		if s.cfg.Personality.WeakETag {
			tag = "W/" + tag
		}
		a.header = http.Header{"Etag": {tag}}
	}
	return a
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
	if state == power.On {
		return "On"
	}
	return "Off"
}

// redfishBootTargets maps the values of BootSourceOverrideTarget. Devices without a constant in
// package power have a name here.
var redfishBootTargets = map[string]power.Device{
	"None": power.DeviceNone, "Pxe": power.PXE, "Hdd": power.Disk, "Cd": "cdrom", "Usb": "usb",
	"BiosSetup": "bios-setup",
}

// bootOverrideJSON returns an override in the form of Redfish.
func (s *Server) bootOverrideJSON(b power.Boot) jsonObject {
	b = normalizeBootOverride(b)
	out := jsonObject{
		"BootSourceOverrideEnabled": "Disabled", "BootSourceOverrideTarget": "None", "BootSourceOverrideMode": "Legacy",
		"BootSourceOverrideTarget@Redfish.AllowableValues": []string{"None", "Pxe", "Hdd", "Cd", "Usb", "BiosSetup"},
	}
	for word, device := range redfishBootTargets {
		if device == b.Device && device != power.DeviceNone {
			out["BootSourceOverrideTarget"], out["BootSourceOverrideEnabled"] = word, "Once"
		}
	}
	if b.Device != power.DeviceNone && b.Persistent {
		out["BootSourceOverrideEnabled"] = "Continuous"
	}
	if b.EFI || s.cfg.Personality.RejectsMode {
		out["BootSourceOverrideMode"] = "UEFI"
	}
	if s.cfg.Personality.NoMode {
		delete(out, "BootSourceOverrideMode")
	}
	return out
}

// nextBootOverride returns the override that the next boot will use.
func (s *Server) nextBootOverride(ctx context.Context) (power.Boot, error) {
	s.mu.Lock()
	pending := s.pending
	s.mu.Unlock()
	if pending != nil {
		return *pending, nil
	}
	return s.cfg.Backend.BootOverride(ctx, s.cfg.BMC)
}

// handlePatchBootOverride checks a PATCH of an override and stores it. Properties that the PATCH
// does not name stay as they are.
func (s *Server) handlePatchBootOverride(
	ctx context.Context, e *Event, r *http.Request, store func(context.Context, power.Boot) error,
) reply {
	p := s.cfg.Personality
	data, err := io.ReadAll(io.LimitReader(r.Body, maxRequest))
	if err != nil {
		return reply{lost: true}
	}
	e.Boot = string(data)
	switch {
	case slices.Contains(p.NotImplemented, "Boot"):
		return errorReply(http.StatusNotImplemented, "ActionNotSupported", "PATCH is not implemented.")
	case p.WantsIfMatch && e.IfMatch == "":
		return errorReply(http.StatusPreconditionRequired, "PreconditionRequired",
			"The request needs the If-Match header.")
	case p.WantsIfMatch && e.IfMatch != s.currentETag():
		return errorReply(http.StatusPreconditionFailed, "PreconditionFailed", "The ETag does not match.")
	}
	var body struct {
		Boot struct {
			BootSourceOverrideEnabled, BootSourceOverrideTarget, BootSourceOverrideMode *string
		}
	}
	if json.Unmarshal(data, &body) != nil {
		return errorReply(http.StatusBadRequest, "MalformedJSON", "The request body submitted was malformed JSON.")
	}
	enabled, target, mode := body.Boot.BootSourceOverrideEnabled, body.Boot.BootSourceOverrideTarget,
		body.Boot.BootSourceOverrideMode
	switch {
	case mode != nil && p.RejectsMode:
		return errorReply(http.StatusBadRequest, "PropertyNotWritable",
			"The property BootSourceOverrideMode is a read only property and cannot be assigned a value.")
	case mode != nil && p.NoMode:
		return errorReply(http.StatusBadRequest, "PropertyUnknown",
			"The property BootSourceOverrideMode is not in the list of valid properties.")
	case p.WantsAllProperties && (enabled == nil || target == nil || mode == nil):
		return errorReply(http.StatusBadRequest, "PropertyMissing", "A required property of Boot is missing.")
	case mode == nil && p.WantsMode && enabled != nil && *enabled != "Disabled":
		return errorReply(http.StatusBadRequest, "PropertyMissing",
			"The property BootSourceOverrideMode is a required property.")
	case target != nil && (redfishBootTargets[*target] == "" || *target == "None" && p.RejectsTargetNone):
		return errorReply(http.StatusBadRequest, "PropertyValueNotInList",
			"The BootSourceOverrideTarget is not in the list.")
	}
	b, err := s.nextBootOverride(ctx)
	if err != nil {
		return backendErrorReply(err)
	}
	off := normalizeBootOverride(b).Device == power.DeviceNone
	if enabled != nil {
		off, b.Persistent = *enabled == "Disabled", *enabled == "Continuous"
	}
	if target != nil {
		b.Device = redfishBootTargets[*target]
	}
	if mode != nil {
		b.EFI = *mode == "UEFI"
	}
	b.EFI, b.Persistent = b.EFI || p.RejectsMode || p.NoMode, b.Persistent || p.OnceIsContinuous
	if off {
		b = power.Boot{Device: power.DeviceNone}
	}
	if err := s.applyDelayOrDropWrite(ctx, func(ctx context.Context) error {
		return store(ctx, normalizeBootOverride(b))
	}); err != nil {
		return backendErrorReply(err)
	}
	return reply{status: http.StatusNoContent}
}

// handlePendingSettings responds to requests for the settings object, which is applied at the next
// reset (DSP0266 §9.10).
func (s *Server) handlePendingSettings(ctx context.Context, e *Event, r *http.Request) reply {
	switch r.Method {
	case http.MethodGet:
		next, err := s.nextBootOverride(ctx)
		if err != nil {
			return backendErrorReply(err)
		}
		a := reply{body: jsonObject{"@odata.id": pathSettings, "Id": "SD", "Boot": s.bootOverrideJSON(next)}}
		if s.cfg.Personality.WantsIfMatch {
			a.header = http.Header{"Etag": {s.currentETag()}}
		}
		return a
	case http.MethodPatch:
		return s.handlePatchBootOverride(ctx, e, r, func(_ context.Context, b power.Boot) error {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.pending = &b
			return nil
		})
	}
	return errorReply(http.StatusMethodNotAllowed, "OperationNotAllowed",
		"The HTTP method is not allowed on this resource.")
}

// applyPendingBootOverride applies the settings object when the machine starts.
func (s *Server) applyPendingBootOverride(ctx context.Context) error {
	s.mu.Lock()
	pending := s.pending
	s.pending = nil
	s.mu.Unlock()
	if pending == nil {
		return nil
	}
	return s.cfg.Backend.SetBoot(ctx, s.cfg.BMC, *pending)
}

// systemUUID returns the UUID of the ComputerSystem.
func (s *Server) systemUUID(ctx context.Context) (string, error) {
	bmc := s.cfg.BMC
	bmc.Host = cmp.Or(bmc.Host, bmc.Name, "localhost") // package power requires a host
	return power.SystemUUID(ctx, s.cfg.Backend, bmc)
}

// normalizeBootOverride returns b in normal form: all overrides without a device are equal.
func normalizeBootOverride(b power.Boot) power.Boot {
	if b.Device == "" || b.Device == power.DeviceNone {
		return power.Boot{Device: power.DeviceNone}
	}
	return b
}
