package redfish

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
)

// bootTargets are the values of BootSourceOverrideTarget (DSP0268, ComputerSystem.BootSource).
var bootTargets = map[power.Device]string{
	power.DeviceNone: "None", power.PXE: "Pxe", power.Disk: "Hdd",
	"cdrom": "Cd", "bios-setup": "BiosSetup", // named as in package ipmi
	"floppy": "Floppy", "usb": "Usb", "utilities": "Utilities", "diags": "Diags", "uefishell": "UefiShell",
	"uefitarget": "UefiTarget", "sdcard": "SDCard", "uefihttp": "UefiHttp", "remotedrive": "RemoteDrive",
	"uefibootnext": "UefiBootNext", "recovery": "Recovery",
}

// BootOverride reads the boot override of the machine's ComputerSystem, or the one in its
// @Redfish.Settings object that applies from the next reset. A disabled override means none.
// Devices without a constant in package power are "cdrom", "bios-setup", or the BMC's name in lower
// case.
//
// Errors are those of [Controller.State], plus Invalid for a BMC without a boot override.
func (c *Controller) BootOverride(ctx context.Context, bmc power.BMC) (power.Boot, error) {
	var kept power.Boot
	err := c.withSession(ctx, bmc, func(ctx context.Context, s *session) error {
		system, err := s.readComputerSystem(ctx)
		if err != nil {
			return err
		}
		kept, err = s.readBootOverride(ctx, system)
		return err
	})
	return kept, err
}

// readBootOverride finds the override for the next boot. The settings object is read first if it
// has accepted an override before; otherwise only if the System has none.
func (s *session) readBootOverride(ctx context.Context, system resource) (power.Boot, error) {
	shown := system.getObject("Boot")
	own, _ := decodeBootOverride(shown)

	mayBePending := s.usesSettingsObject || own.Device == power.DeviceNone
	if settings := pendingSettingsLink(system); settings != "" && mayBePending {
		pending, err := s.readLinkedResource(ctx, settings)
		if err != nil && !isResourceMissing(err) {
			return own, err
		}
		shown = applyPendingSettings(shown, pending.getObject("Boot"))
	}

	kept, ok := decodeBootOverride(shown)
	if !ok {
		return kept, s.errorf(lifecycle.Invalid, "the BMC at %s has no boot override: use another transport", s.addr)
	}
	return kept, nil
}

// applyPendingSettings applies a settings object, which may list only the properties that are about
// to change.
func applyPendingSettings(current, pending jsonObject) jsonObject {
	next := jsonObject{}
	maps.Copy(next, current)
	for name, value := range pending {
		if value != nil || current[name] == nil {
			next[name] = value
		}
	}
	return next
}

// isResourceMissing reports whether a read failed because the BMC does not have the resource that
// it links to.
func isResourceMissing(err error) bool {
	kind := lifecycle.KindOf(err)
	return kind == lifecycle.NotFound || kind == lifecycle.Invalid
}

func pendingSettingsLink(system resource) string {
	return system.getObject("@Redfish.Settings").getObject("SettingsObject").getString("@odata.id")
}

// decodeBootOverride reads the property Boot. ok is false if the property is too incomplete to show
// whether there is an override.
func decodeBootOverride(boot jsonObject) (b power.Boot, ok bool) {
	_, hasTarget := boot["BootSourceOverrideTarget"]
	_, hasEnabled := boot["BootSourceOverrideEnabled"]
	target := boot.getString("BootSourceOverrideTarget")
	enabled := boot.getString("BootSourceOverrideEnabled")

	isEnabled := enabled == "Once" || enabled == "Continuous"
	if target == "None" {
		return power.Boot{Device: power.DeviceNone}, true
	}
	if target == "" || !isEnabled {
		return power.Boot{Device: power.DeviceNone}, hasTarget && hasEnabled
	}

	mode := boot.getString("BootSourceOverrideMode")
	b = power.Boot{
		Device: power.Device(strings.ToLower(sanitizeLine(target))), Persistent: enabled == "Continuous",
		EFI: mode == "UEFI", FirmwareUnknown: mode == "",
	}
	for device, name := range bootTargets {
		if name == target {
			b.Device = device
		}
	}
	return b, true
}

// bootPatch is the body of a PATCH. Missing fields stay unchanged.
type bootPatch map[string]string

func (p bootPatch) withoutField(name string) bootPatch {
	reduced := maps.Clone(p)
	delete(reduced, name)
	return reduced
}

// bootPatchVariants returns the forms in which BMCs accept an override, the standard's form first.
// shown is the BMC's property Boot.
func bootPatchVariants(b power.Boot, shown jsonObject) []bootPatch {
	const target, mode = "BootSourceOverrideTarget", "BootSourceOverrideMode"
	all := bootPatch{"BootSourceOverrideEnabled": "Once", target: bootTargets[b.Device], mode: "Legacy"}
	if b.Device == power.DeviceNone {
		all["BootSourceOverrideEnabled"] = "Disabled"
		// Some BMCs reset a mode that the PATCH leaves out (DMTF/Redfishtool, issue 106).
		all[mode] = shown.getString(mode)
		withoutMode := []bootPatch{all.withoutField(mode), all.withoutField(mode).withoutField(target)}
		if all[mode] == "" {
			return withoutMode
		}
		return append([]bootPatch{all, all.withoutField(target)}, withoutMode...)
	}

	if b.Persistent {
		all["BootSourceOverrideEnabled"] = "Continuous"
	}
	if b.EFI {
		all[mode] = "UEFI"
	}
	return []bootPatch{all, all.withoutField(mode)}
}

// SetBoot writes the boot override. BMCs accept different forms: see the table below. After each
// refusal, SetBoot tries the next form. An override that was accepted but cannot be read back is
// also written to the settings object, if there is one. A nil error means that the BMC accepted the
// override; use power.SetBoot to verify that the BMC keeps it.
//
// Errors are those of [Controller.Do]; an Invalid error quotes the BMC's refusal of each form.
//
//	BMC                                       what SetBoot does
//	follows the standard                      PATCH of the System with target, firmware and persistence
//	refuses BootSourceOverrideMode (HPE)      without it; BootOverride shows the firmware that the BMC claims
//	has no BootSourceOverrideMode             without it; BootOverride sets FirmwareUnknown
//	refuses the target None (iLO)             clears the override without the target
//	wants the mode, or resets a missing one   clears the override with the mode that the BMC shows
//	wants If-Match (428, 412)                 with the ETag, and without W/ where it takes that only
//	keeps overrides in @Redfish.Settings      PATCH of that object, which BootOverride reads (ASRock)
//	keeps Once as Continuous (sushy-emulator) nothing: see power.WithPersistenceAllowed, or power.Fallback continues
//	has no such target, or 501                nothing: Invalid, so that power.Fallback continues
func (c *Controller) SetBoot(ctx context.Context, bmc power.BMC, b power.Boot) error {
	if _, ok := bootTargets[b.Device]; !ok {
		return lifecycle.Wrap(lifecycle.Invalid.Errorf("unsupported boot device %q: must be none, pxe or disk",
			string(b.Device)), bmc.String())
	}

	return c.withSession(ctx, bmc, func(ctx context.Context, s *session) error {
		system, err := s.readComputerSystem(ctx)
		if err != nil {
			return err
		}

		listed, known := system.getObject("Boot").getStrings("BootSourceOverrideTarget@Redfish.AllowableValues")
		isOffered := b.Device == power.DeviceNone || slices.Contains(listed, bootTargets[b.Device])
		if known && !isOffered {
			return s.errorf(lifecycle.Invalid, "the BMC at %s cannot boot from %s; it offers %s: use another transport",
				s.addr, b.Device, sanitizeLine(strings.Join(listed, ", ")))
		}
		return s.tryBootPatches(ctx, system, b)
	})
}

// CheckWritePermitted permits every write. For locks, see [power.Guard].
func (*Controller) CheckWritePermitted(context.Context, power.BMC) error { return nil }

// bootResource is a resource that accepts an override.
type bootResource struct {
	path     string
	settings bool // the @Redfish.Settings object, not the System itself
}

func (s *session) bootPatchTargets(system resource) []bootResource {
	all := []bootResource{{path: system.path}}
	if link := pendingSettingsLink(system); link != "" {
		if path, err := resolveLocalLink(link, s.addr); err == nil {
			all = append(all, bootResource{path: path, settings: true})
		}
	}
	if s.usesSettingsObject {
		slices.Reverse(all) // the settings object worked last time
	}
	return all
}

// tryBootPatches tries each resource and form until the override can be read back.
func (s *session) tryBootPatches(ctx context.Context, system resource, b power.Boot) error {
	var refusals []string
	accepted := false
	for _, target := range s.bootPatchTargets(system) {
		shown := system.getObject("Boot")
		if target.settings && b.Device == power.DeviceNone {
			if pending, err := s.readResource(ctx, target.path); err == nil { // else the System's mode stands
				shown = applyPendingSettings(shown, pending.getObject("Boot"))
			}
		}

		for _, patch := range bootPatchVariants(b, shown) {
			err := s.patchBootOverride(ctx, target.path, patch)
			switch {
			case err == nil:
				accepted = true
			case lifecycle.KindOf(err) == lifecycle.Unknown:
				return err
			case accepted:
				return nil // an earlier form was accepted, perhaps in part; the caller reads it back
			case canTryNextBootPatch(err):
				refusals = append(refusals, err.Error())
				continue
			default:
				return err
			}

			if s.bootOverrideWasApplied(ctx, system, target, b) {
				s.usesSettingsObject = target.settings
				return nil
			}
			break // the remaining forms are for BMCs that refuse this one
		}
	}

	if accepted {
		return nil
	}
	return s.errorf(lifecycle.Invalid, "the BMC refuses the boot override in every form, use another transport: %s",
		strings.Join(refusals, "; "))
}

// bootOverrideWasApplied reports whether the override can be read back.
func (s *session) bootOverrideWasApplied(ctx context.Context, system resource, target bootResource, b power.Boot) bool {
	r, err := s.readResource(ctx, target.path)
	if err != nil {
		return false
	}
	kept, ok := decodeBootOverride(applyPendingSettings(system.getObject("Boot"), r.getObject("Boot")))
	return ok && kept.Matches(b)
}

// patchBootOverride writes an override, with an ETag if the BMC requires one (DSP0266, ETags).
func (s *session) patchBootOverride(ctx context.Context, path string, patch bootPatch) error {
	const what = "the boot override"
	r := request{method: http.MethodPatch, path: path, body: map[string]any{"Boot": patch}}
	reply, err := s.sendCommand(ctx, what, r)
	if !requiresETag(reply) {
		return err
	}

	current, readErr := s.readResource(ctx, path)
	hasETag := readErr == nil && current.etag != ""
	if !hasETag {
		return err // the refusal stands
	}
	r.ifMatch = current.etag
	reply, err = s.sendCommand(ctx, what, r)
	if !requiresETag(reply) || !strings.HasPrefix(current.etag, "W/") {
		return err
	}

	// Some BMCs accept their own weak ETag only without its prefix.
	r.ifMatch = strings.TrimPrefix(current.etag, "W/")
	_, err = s.sendCommand(ctx, what, r)
	return err
}

func requiresETag(reply response) bool {
	if reply.status == http.StatusBadRequest {
		return reply.hasMessageID("PreconditionRequired", "HeaderMissing")
	}
	return reply.status == http.StatusPreconditionFailed || reply.status == http.StatusPreconditionRequired
}

// canTryNextBootPatch reports whether err is a refusal after which another form can be tried.
func canTryNextBootPatch(err error) bool {
	switch lifecycle.KindOf(err) {
	case lifecycle.Invalid, lifecycle.Conflict, lifecycle.NotFound:
		return !errors.Is(err, errTooLarge)
	}
	return false
}
