package redfish

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
)

// targets are the values of BootSourceOverrideTarget (DSP0268, ComputerSystem.BootSource).
var targets = map[power.Device]string{power.DeviceNone: "None", power.PXE: "Pxe", power.Disk: "Hdd"}

// Boot reads the boot override of the machine's ComputerSystem, or the one in its @Redfish.Settings object that applies from the
// next reset. A disabled override means none. Devices without a constant in package power have the BMC's name in lower case.
// Kinds as for [Controller.State], and Invalid for a BMC without a boot override.
func (c *Controller) Boot(ctx context.Context, bmc power.BMC) (power.Boot, error) {
	var kept power.Boot
	err := c.within(ctx, "redfish.Boot", bmc, func(ctx context.Context, t *talk) error {
		m, err := t.machine(ctx)
		if err != nil {
			return err
		}
		kept, err = t.boot(ctx, m)
		return err
	})
	return kept, err
}

// boot finds the override for the next boot. The settings object is read first if it has accepted an override before; otherwise
// only if the System has none.
func (t *talk) boot(ctx context.Context, m resource) (power.Boot, error) {
	shown := m.object.object("Boot")
	own, _ := decode(shown)
	if settings := settingsOf(m); settings != "" && (t.settings || own.Device == power.DeviceNone) {
		pending, err := t.linked(ctx, settings)
		if err != nil && !isAbsent(err) {
			return own, err
		}
		shown = overlay(shown, pending.object.object("Boot"))
	}
	kept, ok := decode(shown)
	if !ok {
		return kept, t.errorf(lifecycle.Invalid, "the BMC at %s has no boot override: use another transport", t.addr)
	}
	return kept, nil
}

// overlay applies a settings object, which may list only the properties that are about to change.
func overlay(current, pending object) object {
	next := object{}
	maps.Copy(next, current)
	for name, value := range pending {
		if value != nil || current[name] == nil {
			next[name] = value
		}
	}
	return next
}

// isAbsent reports whether a read failed because the BMC lacks the resource that it links to.
func isAbsent(err error) bool {
	kind := lifecycle.KindOf(err)
	return kind == lifecycle.NotFound || kind == lifecycle.Invalid
}

func settingsOf(m resource) string {
	return m.object.object("@Redfish.Settings").object("SettingsObject").text("@odata.id")
}

// decode reads the property Boot; ok is false if that does not tell whether there is an override.
func decode(boot object) (b power.Boot, ok bool) {
	_, hasTarget := boot["BootSourceOverrideTarget"]
	_, hasEnabled := boot["BootSourceOverrideEnabled"]
	target, enabled := boot.text("BootSourceOverrideTarget"), boot.text("BootSourceOverrideEnabled")
	if target == "" || target == "None" || enabled != "Once" && enabled != "Continuous" {
		return power.Boot{Device: power.DeviceNone}, hasTarget && (hasEnabled || target == "None")
	}
	mode := boot.text("BootSourceOverrideMode")
	b = power.Boot{
		Device: power.Device(strings.ToLower(line(target))), Persistent: enabled == "Continuous",
		EFI: mode == "UEFI", FirmwareUnknown: mode == "",
	}
	for device, word := range targets {
		if word == target {
			b.Device = device
		}
	}
	return b, true
}

// override is the body of a PATCH. Missing fields stay unchanged.
type override map[string]string

func (o override) without(name string) override {
	less := override{}
	for k, v := range o {
		if k != name {
			less[k] = v
		}
	}
	return less
}

// overrides returns the forms in which BMCs accept an override, the standard's form first.
func overrides(b power.Boot) []override {
	const mode = "BootSourceOverrideMode"
	all := override{"BootSourceOverrideEnabled": "Once", "BootSourceOverrideTarget": targets[b.Device], mode: "Legacy"}
	if b.Device == power.DeviceNone {
		all["BootSourceOverrideEnabled"] = "Disabled"
		all = all.without(mode)
		return []override{all, all.without("BootSourceOverrideTarget")}
	}
	if b.Persistent {
		all["BootSourceOverrideEnabled"] = "Continuous"
	}
	if b.EFI {
		all[mode] = "UEFI"
	}
	return []override{all, all.without(mode)}
}

// SetBoot writes the boot override. BMCs accept different forms: see Known differences in the package documentation. After each
// refusal, SetBoot tries the next form. An override that was accepted but cannot be read back is also written to the settings
// object, if there is one. A nil error means that the BMC accepted the override; use power.SetBoot to verify that the BMC keeps
// it. Kinds as for [Controller.Do]; an Invalid error quotes the BMC's refusal of each form.
func (c *Controller) SetBoot(ctx context.Context, bmc power.BMC, b power.Boot) error {
	const op = "redfish.SetBoot"
	if _, ok := targets[b.Device]; !ok {
		return lifecycle.Errorf(lifecycle.Invalid, op, bmc.String(), "cannot ask a BMC to boot from %q: want none, pxe or disk", string(b.Device))
	}
	return c.within(ctx, op, bmc, func(ctx context.Context, t *talk) error {
		m, err := t.machine(ctx)
		if err != nil {
			return err
		}
		if listed, known := m.object.object("Boot").texts("BootSourceOverrideTarget@Redfish.AllowableValues"); known &&
			b.Device != power.DeviceNone && !slices.Contains(listed, targets[b.Device]) {
			return t.errorf(lifecycle.Invalid, "the BMC at %s cannot boot from %s; it offers %s: use another transport",
				t.addr, b.Device, line(strings.Join(listed, ", ")))
		}
		return t.ladder(ctx, m, b)
	})
}

// place is a resource that accepts an override.
type place struct {
	path     string
	settings bool
}

func (t *talk) places(m resource) []place {
	all := []place{{path: m.path}}
	if link := settingsOf(m); link != "" {
		if path, err := local(link, t.addr); err == nil {
			all = append(all, place{path, true})
		}
	}
	if t.settings {
		slices.Reverse(all) // the settings object worked last time
	}
	return all
}

// ladder tries the places and forms until the override can be read back.
func (t *talk) ladder(ctx context.Context, m resource, b power.Boot) error {
	var refusals []string
	accepted := false
	for _, p := range t.places(m) {
		for _, o := range overrides(b) {
			err := t.patch(ctx, p.path, o)
			switch {
			case err == nil:
				accepted = true
			case lifecycle.KindOf(err) == lifecycle.Unknown:
				return err
			case accepted:
				return nil // accepted, perhaps in part; the caller reads it back
			case asks(err):
				refusals = append(refusals, err.Error())
				continue
			default:
				return err
			}
			if t.shows(ctx, m, p, b) {
				t.settings = p.settings
				return nil
			}
			break // accepted: the remaining forms contain less
		}
	}
	if accepted {
		return nil
	}
	return t.errorf(lifecycle.Invalid, "the BMC refuses the boot override in every form, use another transport: %s", strings.Join(refusals, "; "))
}

// shows reports whether the override can be read back.
func (t *talk) shows(ctx context.Context, m resource, p place, b power.Boot) bool {
	r, err := t.resource(ctx, p.path)
	kept, ok := decode(overlay(m.object.object("Boot"), r.object.object("Boot")))
	return err == nil && ok && kept.Matches(b)
}

// patch writes an override, with an ETag if the BMC requires one (DSP0266, ETags).
func (t *talk) patch(ctx context.Context, path string, o override) error {
	const what = "the boot override"
	r := request{method: http.MethodPatch, path: path, body: map[string]any{"Boot": o}}
	a, err := t.write(ctx, what, r)
	if !insists(a) {
		return err
	}
	now, readErr := t.resource(ctx, path)
	if readErr != nil || now.etag == "" {
		return err
	}
	r.ifMatch = now.etag
	if a, err = t.write(ctx, what, r); !insists(a) || !strings.HasPrefix(now.etag, "W/") {
		return err
	}
	r.ifMatch = strings.TrimPrefix(now.etag, "W/")
	_, err = t.write(ctx, what, r)
	return err
}

func insists(a answer) bool {
	return a.status == http.StatusPreconditionFailed || a.status == http.StatusPreconditionRequired ||
		a.status == http.StatusBadRequest && a.has("PreconditionRequired", "HeaderMissing")
}
