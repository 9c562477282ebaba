package redfishserver

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"slices"

	"github.com/ncnkit/lifecycle/power"
)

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

	var body struct{ Boot bootPatch }
	if json.Unmarshal(data, &body) != nil {
		return errorReply(http.StatusBadRequest, "MalformedJSON", "The request body submitted was malformed JSON.")
	}
	if id, message := body.Boot.findProblem(p); id != "" {
		return errorReply(http.StatusBadRequest, id, "%s", message)
	}

	current, err := s.nextBootOverride(ctx)
	if err != nil {
		return backendErrorReply(err)
	}
	patched := body.Boot.applyTo(current, p)
	err = s.applyDelayOrDropWrite(ctx, func(ctx context.Context) error { return store(ctx, patched) })
	if err != nil {
		return backendErrorReply(err)
	}
	return reply{status: http.StatusNoContent}
}

// bootPatch is the Boot object of a PATCH. Properties that the PATCH does not name are nil.
type bootPatch struct {
	Enabled *string `json:"BootSourceOverrideEnabled"`
	Target  *string `json:"BootSourceOverrideTarget"`
	Mode    *string `json:"BootSourceOverrideMode"`
}

// findProblem returns the error with which the personality rejects the patch, or an empty ID.
func (bp bootPatch) findProblem(p Personality) (messageID, message string) {
	isComplete := bp.Enabled != nil && bp.Target != nil && bp.Mode != nil
	enablesOverride := bp.Enabled != nil && *bp.Enabled != "Disabled"
	isUnknownTarget := bp.Target != nil && redfishBootTargets[*bp.Target] == ""
	isRejectedTarget := bp.Target != nil && *bp.Target == "None" && p.RejectsTargetNone

	switch {
	case bp.Mode != nil && p.RejectsMode:
		return "PropertyNotWritable",
			"The property BootSourceOverrideMode is a read only property and cannot be assigned a value."
	case bp.Mode != nil && p.NoMode:
		return "PropertyUnknown", "The property BootSourceOverrideMode is not in the list of valid properties."
	case p.WantsAllProperties && !isComplete:
		return "PropertyMissing", "A required property of Boot is missing."
	case bp.Mode == nil && p.WantsMode && enablesOverride:
		return "PropertyMissing", "The property BootSourceOverrideMode is a required property."
	case isUnknownTarget || isRejectedTarget:
		return "PropertyValueNotInList", "The BootSourceOverrideTarget is not in the list."
	}
	return "", ""
}

// applyTo returns the override that the personality stores when b is patched.
func (bp bootPatch) applyTo(b power.Boot, p Personality) power.Boot {
	isDisabled := normalizeBootOverride(b).Device == power.DeviceNone
	if bp.Enabled != nil {
		isDisabled = *bp.Enabled == "Disabled"
		b.Persistent = *bp.Enabled == "Continuous"
	}
	if isDisabled {
		return power.Boot{Device: power.DeviceNone}
	}

	if bp.Target != nil {
		b.Device = redfishBootTargets[*bp.Target]
	}
	if bp.Mode != nil {
		b.EFI = *bp.Mode == "UEFI"
	}

	b.EFI = b.EFI || p.RejectsMode || p.NoMode
	b.Persistent = b.Persistent || p.OnceIsContinuous
	return normalizeBootOverride(b)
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
		resp := reply{body: jsonObject{"@odata.id": pathSettings, "Id": "SD", "Boot": s.bootOverrideJSON(next)}}
		if s.cfg.Personality.WantsIfMatch {
			resp.header = http.Header{"Etag": {s.currentETag()}}
		}
		return resp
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

// normalizeBootOverride returns b in normal form: all overrides without a device are equal.
func normalizeBootOverride(b power.Boot) power.Boot {
	if b.Device == "" || b.Device == power.DeviceNone {
		return power.Boot{Device: power.DeviceNone}
	}
	return b
}
