package ipmi

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/bougou/go-ipmi/pkg/command/chassis"
	"github.com/bougou/go-ipmi/pkg/types"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
)

// The boot option parameters that are written (IPMI v2.0, table 28-14).
const (
	paramClear = types.BootOptionParamSelector(3) // when the BMC invalidates the flags by itself
	paramAck   = types.BootOptionParamSelector(4) // which parts of the firmware have handled the flags
	paramFlags = types.BootOptionParamSelector(5)

	dontClearOnTimeout = 0x08
	flagValid          = 0x80
	flagPersistent     = 0x40
	flagEFI            = 0x20
	flagsLen           = 5
)

// SetBoot writes the boot flags (IPMI v2.0 §28.12, parameter 5). First, SetBoot tells the BMC not
// to drop the flags after 60 seconds (parameter 3), and that the firmware has not handled them yet
// (parameter 4). BMCs without these parameters are accepted. Use power.SetBoot to verify that the
// BMC keeps the flags. Errors are those of Do.
//
// "No override" is written as flags that are not valid. Valid flags would select a firmware, even
// without a device. The flags repeat the firmware that the BMC shows, because OpenBMC stores that
// bit in any case (phosphor-host-ipmid, ipmiChassisSetSysBootOptions).
func (c *controller) SetBoot(ctx context.Context, bmc power.BMC, b power.Boot) error {
	flags, err := encodeBootFlags(b)
	if err != nil {
		return lifecycle.Wrap(lifecycle.Invalid.Errorf("%w", err), bmc.String())
	}

	return c.withSession(ctx, bmc, func(ctx context.Context, s *session) error {
		if err := s.prepareBootOptions(ctx); err != nil {
			const sent = false // the override itself has not been written yet
			return wrapCommandError(bmc, "the boot override", sent, err)
		}

		if b.Device == power.DeviceNone {
			sent, err := s.clearBootFlags(ctx, flags)
			return wrapCommandError(bmc, "the boot override", sent, err)
		}
		if b.Device == power.Disk && b.EFI {
			selector, err := s.readEFIDiskSelector(ctx)
			if err != nil {
				const sent = false
				return wrapCommandError(bmc, "the boot override", sent, err)
			}
			flags = validBootFlags(selector, b)
		}
		sent, err := s.writeBootFlags(ctx, flags)
		return wrapCommandError(bmc, "the boot override", sent, err)
	})
}

// prepareBootOptions writes parameters 3 and 4. It fails only if the BMC does not respond.
func (s *session) prepareBootOptions(ctx context.Context) error {
	setters := []func(context.Context) error{
		s.newBootOptionSetter(paramClear, []byte{dontClearOnTimeout}),
		// BIOS and POST have not handled the flags yet; 0 would mean that they have.
		s.newBootOptionSetter(paramAck, []byte{0x01, 0x01}),
	}
	for _, set := range setters {
		err := s.queryWithRetry(ctx, set) // safe to repeat: this does not write the override yet
		if _, responded := completionCodeOf(err); err != nil && !responded {
			return err
		}
	}
	return nil
}

func (s *session) writeBootFlags(ctx context.Context, flags []byte) (sent bool, err error) {
	return s.sendCommandOnce(ctx, s.newBootOptionSetter(paramFlags, flags))
}

// clearBootFlags removes the override by writing flags that are not marked valid.
func (s *session) clearBootFlags(ctx context.Context, flags []byte) (sent bool, err error) {
	flags[0] = s.readFirmwareFlag(ctx)
	sent, err = s.writeBootFlags(ctx, flags)
	code, refused := completionCodeOf(err)
	isUnsupported := refused && code.commandErrorKind() == lifecycle.Invalid
	if err != nil && !isUnsupported {
		return sent, err
	}

	// A BMC may refuse or ignore flags that are not valid. Remove only the device then.
	kept, readErr := s.readBootFlags(ctx)
	if readErr != nil {
		return sent, err // the response to the write stands
	}
	if kept.Device == power.DeviceNone {
		return sent, nil
	}
	const noDevice = 0
	return s.writeBootFlags(ctx, validBootFlags(noDevice, power.Boot{EFI: kept.EFI}))
}

// CheckWritePermitted permits every write. For locks, see [power.Guard].
func (*controller) CheckWritePermitted(context.Context, power.BMC) error { return nil }

func (s *session) newBootOptionSetter(param types.BootOptionParamSelector, data []byte) func(context.Context) error {
	return func(ctx context.Context) error {
		request := &chassis.SetSystemBootOptionsParamRequest{ParamSelector: param, ParamData: data}
		_, err := s.client.SetSystemBootOptionsParam(ctx, request)
		return err
	}
}

// BootOverride reads the boot flags (IPMI v2.0 §28.13, parameter 5). Flags that are not marked
// valid mean no override. Devices without a constant in package power are named as in the
// standard's table, such as "cdrom", or by number. Kinds as for State.
func (c *controller) BootOverride(ctx context.Context, bmc power.BMC) (power.Boot, error) {
	var kept power.Boot
	err := c.withSession(ctx, bmc, func(sessionCtx context.Context, s *session) error {
		var err error
		kept, err = s.readBootFlags(sessionCtx)
		return wrapQueryError(bmc, "report its boot override", ctx.Err(), err)
	})
	return kept, err
}

func (s *session) readBootFlags(ctx context.Context) (kept power.Boot, err error) {
	err = s.queryWithRetry(ctx, func(ctx context.Context) error {
		r, err := s.client.GetSystemBootOptionsParam(ctx, paramFlags, 0, 0)
		if err == nil {
			kept = decodeBootFlags(r.ParamData, r.ParameterInValid)
		}
		return err
	})
	if err != nil || !kept.EFI || kept.Device != deviceNames[supermicroEFIDisk] {
		return kept, err
	}

	selector, err := s.readEFIDiskSelector(ctx)
	if selector == supermicroEFIDisk {
		kept.Device = power.Disk
	}
	return kept, err
}

// The selectors for the hard disk. With UEFI, Supermicro's differs from the standard's (Ironic,
// drivers/modules/ipmitool.py).
const standardDisk, supermicroEFIDisk = 0x2, 0x9

// supermicroIDs are the manufacturer IDs of Supermicro's BMCs (ipmitool, ipmi_constants.h).
var supermicroIDs = []uint32{10876, 47488}

// readEFIDiskSelector returns the selector that boots this machine from its disk with UEFI. It
// fails only if the BMC does not respond.
func (s *session) readEFIDiskSelector(ctx context.Context) (selector byte, err error) {
	selector = standardDisk
	err = s.queryWithRetry(ctx, func(ctx context.Context) error {
		r, err := s.client.GetDeviceID(ctx)
		if err == nil && slices.Contains(supermicroIDs, r.ManufacturerID) {
			selector = supermicroEFIDisk
		}
		if errors.As(err, new(*types.ResponseError)) { // a refusal, or a malformed reply such as pyghmi's
			return nil
		}
		return err
	})
	return selector, err
}

// readFirmwareFlag returns flagEFI if the boot flags have it, even if they are not valid. Errors
// are ignored, because an override must be cleared even if the BMC does not report it.
func (s *session) readFirmwareFlag(ctx context.Context) (flag byte) {
	_ = s.queryWithRetry(ctx, func(ctx context.Context) error {
		r, err := s.client.GetSystemBootOptionsParam(ctx, paramFlags, 0, 0)
		if err != nil {
			return err
		}
		if len(r.ParamData) > 0 {
			flag = r.ParamData[0] & flagEFI
		}
		return nil
	})
	return flag
}

// deviceNames are the boot device selectors of the standard's table 28-14.
var deviceNames = map[byte]power.Device{
	0x0: power.DeviceNone,
	0x1: power.PXE,
	0x2: power.Disk,
	0x3: "disk-safe",
	0x4: "diagnostic",
	0x5: "cdrom",
	0x6: "bios-setup",
	0x7: "remote-floppy",
	0x8: "remote-cdrom",
	0x9: "remote-media",
	0xb: "remote-disk",
	0xf: "floppy",
}

// encodeBootFlags returns the bytes of parameter 5.
func encodeBootFlags(b power.Boot) ([]byte, error) {
	if b.Device == power.DeviceNone {
		return make([]byte, flagsLen), nil
	}
	for selector, device := range deviceNames {
		if device == b.Device {
			return validBootFlags(selector, b), nil
		}
	}
	return nil, fmt.Errorf("unsupported boot device %q: must be none, pxe or disk", string(b.Device))
}

func validBootFlags(selector byte, b power.Boot) []byte {
	flags := make([]byte, flagsLen)
	flags[0], flags[1] = flagValid, selector<<2
	if b.EFI {
		flags[0] |= flagEFI
	}
	if b.Persistent {
		flags[0] |= flagPersistent
	}
	return flags
}

// decodeBootFlags reads the bytes of parameter 5. Too few bytes mean no override.
func decodeBootFlags(flags []byte, invalid bool) power.Boot {
	if invalid || len(flags) < 2 || flags[0]&flagValid == 0 {
		return power.Boot{Device: power.DeviceNone}
	}

	selector := flags[1] >> 2 & 0x0f
	device, ok := deviceNames[selector]
	if !ok {
		device = power.Device(fmt.Sprintf("selector %#x", selector))
	}
	if device == power.DeviceNone {
		return power.Boot{Device: power.DeviceNone}
	}
	return power.Boot{Device: device, EFI: flags[0]&flagEFI != 0, Persistent: flags[0]&flagPersistent != 0}
}
