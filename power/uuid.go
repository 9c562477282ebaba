package power

import (
	"context"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// SystemUUID returns the UUID of the machine behind bmc, in lower case, such as
// "4c4c4544-004a-3510-8052-b4c04f4e3332". The UUID belongs to the mainboard, and can be read while
// the machine is off. BMCs differ in the byte order: compare UUIDs with [SameUUID].
//
// The result is "" without an error if the BMC has no UUID, or if the UUID is malformed or a
// placeholder that many machines share. SystemUUID queries the BMC once. Errors are those of
// [Controller.State].
func SystemUUID(ctx context.Context, ctl Controller, bmc BMC) (string, error) {
	if err := validateArgs(ctl, bmc, nil); err != nil {
		return "", err
	}

	text, err := ctl.SystemUUID(ctx, bmc)
	if err != nil {
		return "", err
	}
	if id, ok := parseUUID(text); ok {
		return id.String(), nil
	}
	return "", nil
}

// SameUUID reports whether a and b identify the same machine. Each is a result of [SystemUUID], or
// the SMBIOS UUID in /sys/class/dmi/id/product_uuid. An empty or malformed UUID, or a placeholder,
// matches nothing, not even itself.
//
// Case and byte order are ignored. Firmware uses three orders (ipmitool, ipmi_parse_guid): that of
// RFC 4122, that of SMBIOS 2.6 with the first three fields reversed, and that of IPMI v2.0 §20.8
// with all bytes reversed.
//
// A BMC may have a UUID that is unrelated to the SMBIOS UUID. A mismatch therefore indicates a
// different machine only if both UUIDs come from the same source.
func SameUUID(a, b string) bool {
	x, okX := parseUUID(a)
	y, okY := parseUUID(b)
	return okX && okY && x.equalInAnyByteOrder(y)
}

// SystemUUID implements [Controller]. A read needs no lookup of the lock.
func (c *lockCheckingController) SystemUUID(ctx context.Context, bmc BMC) (string, error) {
	if err := c.validate(bmc); err != nil {
		return "", err
	}
	return SystemUUID(ctx, c.ctl, bmc)
}

// SystemUUID implements [Controller]. When a Controller has no UUID, the next one is tried.
func (c *chain) SystemUUID(ctx context.Context, bmc BMC) (id string, err error) {
	var absent bool
	err = c.read(ctx, "SystemUUID", bmc, func(ctx context.Context, ctl Controller) (err error) {
		id, err = SystemUUID(ctx, ctl, bmc)
		if err != nil {
			return err
		}
		if id == "" {
			absent = true
			return lifecycle.Wrap(lifecycle.Invalid.Errorf("the BMC reports no UUID"), bmc.String())
		}
		return nil
	})

	if absent && lifecycle.KindOf(err) == lifecycle.Invalid { // the other Controllers do not support this BMC either
		return "", nil
	}
	return id, err
}

// uuid holds the bytes of a UUID in the order of its text.
type uuid [16]byte

// parseUUID reports false for malformed text and for placeholders.
func parseUUID(text string) (uuid, bool) {
	raw, err := hex.DecodeString(strings.ReplaceAll(strings.TrimSpace(text), "-", ""))
	if err != nil || len(raw) != len(uuid{}) {
		return uuid{}, false
	}
	return uuid(raw), !uuid(raw).isPlaceholder()
}

func (u uuid) String() string {
	return fmt.Sprintf("%x-%x-%x-%x-%x", u[:4], u[4:6], u[6:8], u[8:10], u[10:])
}

// isPlaceholder reports whether u is one repeated byte, such as the 00 and FF with which SMBIOS
// says "not set" (DSP0134 §7.2.1), or a default that board makers leave in their firmware.
func (u uuid) isPlaceholder() bool {
	amiDefault := uuid{0, 2, 0, 3, 0, 4, 0, 5, 0, 6, 0, 7, 0, 8, 0, 9}
	sample := uuid{0x12, 0x34, 0x56, 0x78, 0x12, 0x34, 0x56, 0x78, 0x90, 0xab, 0xcd, 0xde, 0xef, 0xaa, 0xbb, 0xcc}

	isOneRepeatedByte := len(slices.Compact(slices.Clone(u[:]))) == 1
	return isOneRepeatedByte || u.equalInAnyByteOrder(amiDefault) || u.equalInAnyByteOrder(sample)
}

// equalInAnyByteOrder compares two UUIDs, each of which may have been read in the order of SMBIOS
// or of RFC 4122.
func (u uuid) equalInAnyByteOrder(other uuid) bool {
	for _, x := range []uuid{u, u.swapSMBIOSByteOrder()} {
		for _, y := range []uuid{other, other.swapSMBIOSByteOrder()} {
			if x == y || x == y.reverseBytes() {
				return true
			}
		}
	}
	return false
}

// swapSMBIOSByteOrder converts between the byte orders of RFC 4122 and SMBIOS.
func (u uuid) swapSMBIOSByteOrder() uuid {
	slices.Reverse(u[:4])
	slices.Reverse(u[4:6])
	slices.Reverse(u[6:8])
	return u
}

// reverseBytes converts between the byte orders of RFC 4122 and IPMI.
func (u uuid) reverseBytes() uuid {
	slices.Reverse(u[:])
	return u
}
