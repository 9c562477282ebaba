package power

import (
	"context"
	"fmt"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// State is a chassis's power state.
type State string

// The states.
const (
	On  State = "on"
	Off State = "off"
)

// Action is one command to a BMC (IPMI v2.0 §28.3, Chassis Control; Redfish, ComputerSystem.Reset).
type Action string

// The actions. All but ActionSoftOff act on the hardware without notifying the operating system.
// The functions of this package never send ActionCycle or ActionReset, whose effect cannot be
// verified.
const (
	ActionOn      Action = "on"
	ActionOff     Action = "off"
	ActionSoftOff Action = "soft-off" // asks the operating system to shut down
	ActionCycle   Action = "cycle"    // off, then on again after an interval that the BMC chooses
	ActionReset   Action = "reset"    // the power stays on
)

// Device is a boot device. For devices without a constant here, the transport returns its own name.
type Device string

// The devices of all transports. [SetBoot] also accepts a device that the transport has reported.
const (
	DeviceNone Device = "none" // no override: the firmware's boot order applies
	PXE        Device = "pxe"
	Disk       Device = "disk"
)

// Boot is the boot override of a BMC.
type Boot struct {
	Device     Device `json:"device"`
	EFI        bool   `json:"efi,omitempty"`        // UEFI, not legacy
	Persistent bool   `json:"persistent,omitempty"` // for all boots, not only the next
	// FirmwareUnknown is set by [Controller.BootOverride] if the BMC does not report the firmware
	// type. EFI is then meaningless: the machine boots in the mode configured in its firmware
	// setup. Writes ignore the field.
	FirmwareUnknown bool `json:"firmwareUnknown,omitempty"`
}

// String describes the override in one line: "pxe, UEFI, next boot only".
func (b Boot) String() string {
	if b.Device == DeviceNone || b.Device == "" {
		return "no override"
	}

	firmware := "legacy"
	switch {
	case b.FirmwareUnknown:
		firmware = "unknown firmware"
	case b.EFI:
		firmware = "UEFI"
	}

	scope := "next boot only"
	if b.Persistent {
		scope = "persistent"
	}
	return fmt.Sprintf("%s, %s, %s", b.Device, firmware, scope)
}

// Matches reports whether b, as read from a BMC, is the wanted override. An unknown firmware
// matches any. Without a device, the other fields are ignored.
func (b Boot) Matches(want Boot) bool {
	if b.Device != want.Device {
		return false
	}
	if b.Device == DeviceNone {
		return true
	}

	firmwareMatches := b.FirmwareUnknown || b.EFI == want.EFI
	return firmwareMatches && b.Persistent == want.Persistent
}

// BMC identifies a baseboard management controller. For a node of an inventory, call [BMCOf].
type BMC struct {
	Name string // xname, used to look up credentials and in messages: "x3000c0s7b0"; empty means Host
	Host string // "host" or "host:port"; for your own Controller, any address, such as an outlet
}

// BMCOf returns the BMC of a node, as package ncn addresses it. Its Name selects the credential and
// the locks: it is x3000c0s7b0 for the node x3000c0s7b0n0, and node.BMC for a node without an
// xname. Its Host is node.BMC, which is empty if the node has no BMC.
func BMCOf(node lifecycle.Node) BMC {
	if i := strings.LastIndexByte(node.XName, 'n'); i > 0 {
		return BMC{Name: node.XName[:i], Host: node.BMC}
	}
	return BMC{Name: node.BMC, Host: node.BMC}
}

// String returns the name, or the host where there is no name.
func (b BMC) String() string {
	if b.Name != "" {
		return b.Name
	}
	return b.Host
}

// Controller is one transport to BMCs. Each method sends one request and reports the BMC's
// response. [TurnOn], [TurnOff], [Cycle] and [SetBoot] use a Controller, and verify that the
// machine obeyed. Implementations are safe for concurrent use, keep at most one session per BMC,
// never resend a command of Do, and honour the context.
//
// Every device must support State, [ActionOn] and [ActionOff]. A device that does not support some
// other action or the boot override, such as a PDU, returns Invalid for it.
//
// Errors of the kinds Invalid, Unauthenticated, Denied, NotFound, Precondition, Conflict and
// Unavailable guarantee that the command had no effect. Precondition and Unavailable are temporary:
// the functions of this package retry on, off and a boot override until their deadline. Unknown
// means that the command was sent and no response arrived. Canceled means that the context was
// canceled, and the command may or may not have taken effect.
//
// Controller may gain methods before v1: see "Compatibility" in docs/limits.md.
type Controller interface {
	// State reads the machine's power state.
	State(ctx context.Context, bmc BMC) (State, error)
	// Do sends one command, once. A controller that must log in first should call
	// [lifecycle.CheckLease] right before it sends the command.
	Do(ctx context.Context, bmc BMC, a Action) error
	// BootOverride reads the boot override stored in the BMC.
	BootOverride(ctx context.Context, bmc BMC) (Boot, error)
	// SetBoot writes the boot override.
	SetBoot(ctx context.Context, bmc BMC, b Boot) error
	// SystemUUID returns the UUID of the machine as the BMC reports it, whether the machine is on
	// or off. The result is "" without an error if the device has no UUID or does not support the
	// command. A wrong BMC address is then noticed only after a machine has been powered off.
	SystemUUID(ctx context.Context, bmc BMC) (string, error)
	// CheckWritePermitted returns the error with which the Controller itself would refuse a write
	// to bmc now, as a [Guard] does, or nil. Nothing is sent to the BMC. Call it before draining or
	// erasing a node that must be restarted afterwards.
	CheckWritePermitted(ctx context.Context, bmc BMC) error
}

// validateArgs refuses a nil Controller, a BMC without address, and negative durations.
func validateArgs(ctl Controller, bmc BMC, opts []Option) error {
	if ctl == nil {
		return lifecycle.Wrap(lifecycle.Invalid.Errorf(
			"no BMC client (power.Controller is nil): create one, for example with ipmi.New"), bmc.String())
	}
	if bmc.Host == "" {
		return lifecycle.Wrap(lifecycle.Invalid.Errorf("the BMC has no Host: specify its address"), bmc.Name)
	}
	return lifecycle.Wrap(newOptions(opts).checkDurations(), bmc.String())
}
