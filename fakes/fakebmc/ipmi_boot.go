package fakebmc

import (
	"bytes"
	"context"

	"github.com/bougou/go-ipmi/pkg/types"

	"github.com/ncnkit/lifecycle/power"
)

// The supported boot option parameters (IPMI v2.0, table 28-14).
const (
	paramClear = 3 // conditions that invalidate the flags
	paramAck   = 4
	paramFlags = 5

	dontClearOnTimeout = 0x08 // a bit in parameter 3
	flagsLen           = 5
	flagValid          = 0x80 // a bit in the first byte of parameter 5
	flagPersistent     = 0x40
	flagEFI            = 0x20
)

// bootFlags has the raw boot options of a BMC. The server's mutex guards a bootFlags.
type bootFlags struct {
	clear byte
	ack   []byte
	raw   []byte // as written last; used only while they match the backend's override
	stop  func() bool
	seq   int // generation of the timer, so that a stale timer does nothing
}

// onChassisCommand records a chassis command, after which the flags stay valid until the machine
// boots.
func (f *bootFlags) onChassisCommand() { f.stopExpiryTimer() }

func (f *bootFlags) stopExpiryTimer() {
	f.seq++
	if f.stop != nil {
		f.stop()
		f.stop = nil
	}
}

// handleSetBootOption responds to Set System Boot Options (IPMI v2.0 §28.12).
func (s *Server) handleSetBootOption(ctx context.Context, e *Event, req []byte) ([]byte, error) {
	e.Type = BootWritten
	if len(req) < 1 {
		return nil, types.CodeRequestDataTruncated
	}
	e.Param = int(req[0] & 0x7f)
	e.Data = bytes.Clone(req[1:])
	if len(e.Data) == 0 {
		return nil, nil // only the lock bit, which is not kept
	}

	switch e.Param {
	case paramClear:
		s.mu.Lock()
		defer s.mu.Unlock()
		s.flags.clear = e.Data[0] & 0x1f
		if s.flags.clear&dontClearOnTimeout != 0 {
			s.flags.stopExpiryTimer()
		}
		return nil, nil
	case paramAck:
		s.mu.Lock()
		defer s.mu.Unlock()
		s.flags.ack = e.Data
		return nil, nil
	case paramFlags:
		return nil, s.setBootFlags(ctx, e.Data)
	}
	return nil, types.CodeParameterNotSupported
}

func (s *Server) setBootFlags(ctx context.Context, raw []byte) error {
	if len(raw) != flagsLen {
		return types.CodeRequestDataLengthInvalid
	}

	// Store the bytes before calling the backend, whose write may succeed even if its response is
	// lost.
	s.mu.Lock()
	s.flags.stopExpiryTimer()
	s.flags.raw = raw
	if raw[0]&flagValid != 0 && s.flags.clear&dontClearOnTimeout == 0 && !s.closed {
		seq := s.flags.seq
		s.flags.stop = s.cfg.AfterFunc(flagsValidFor, func() { s.expireBootFlags(seq) })
	}
	s.mu.Unlock()

	return s.cfg.Backend.SetBoot(ctx, s.cfg.BMC, s.decodeVendorBootFlags(raw))
}

// expireBootFlags clears the valid bit if there was no chassis command in time.
func (s *Server) expireBootFlags(seq int) {
	if !s.registerCallUnlessClosed() {
		return
	}
	defer s.calls.Done()

	s.mu.Lock()
	due := seq == s.flags.seq && s.flags.stop != nil
	if due {
		s.flags.stop = nil
		s.flags.raw = bytes.Clone(s.flags.raw)
		s.flags.raw[0] &^= flagValid
	}
	s.mu.Unlock()
	if !due {
		return
	}

	ctx, cancel := context.WithTimeout(s.ctx, s.cfg.callTimeout)
	defer cancel()
	_ = s.cfg.Backend.SetBoot(ctx, s.cfg.BMC, power.Boot{Device: power.DeviceNone})
}

// handleGetBootOption responds to Get System Boot Options (IPMI v2.0 §28.13).
func (s *Server) handleGetBootOption(ctx context.Context, e *Event, req []byte) ([]byte, error) {
	e.Type = BootRead
	if len(req) < 1 {
		return nil, types.CodeRequestDataTruncated
	}
	e.Param = int(req[0] & 0x7f)

	switch e.Param {
	case paramClear:
		s.mu.Lock()
		e.Data = []byte{s.flags.clear}
		s.mu.Unlock()
	case paramAck:
		s.mu.Lock()
		e.Data = append(bytes.Clone(s.flags.ack), 0, 0)[:2]
		s.mu.Unlock()
	case paramFlags:
		kept, err := s.cfg.Backend.BootOverride(ctx, s.cfg.BMC)
		if err != nil {
			return nil, err
		}
		e.Data = s.bootFlagBytes(kept)
	default:
		return nil, types.CodeParameterNotSupported
	}

	const version = 1
	return append([]byte{version, byte(e.Param)}, e.Data...), nil
}

// bootFlagBytes returns the bytes of the last write if they match the backend's override, and
// otherwise bytes made from the override. They differ after a boot of the machine, or if the
// backend does not store every bit.
func (s *Server) bootFlagBytes(kept power.Boot) []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.flags.raw != nil && s.decodeVendorBootFlags(s.flags.raw) == normalizeBootOverride(kept) {
		return bytes.Clone(s.flags.raw)
	}
	return encodeBootFlags(kept)
}

// ipmiBootDevices maps the boot device selectors of parameter 5. Devices without a constant in
// package power have a name here.
var ipmiBootDevices = map[byte]power.Device{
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

func (s *Server) decodeVendorBootFlags(raw []byte) power.Boot {
	isSupermicro := s.cfg.Manufacturer == 10876 || s.cfg.Manufacturer == 47488
	b := decodeBootFlags(raw)
	if isSupermicro && b.EFI && b.Device == "remote-media" {
		b.Device = power.Disk
	}
	return b
}

func decodeBootFlags(raw []byte) power.Boot {
	device, ok := ipmiBootDevices[raw[1]>>2&0x0f]
	if raw[0]&flagValid == 0 || !ok {
		device = power.DeviceNone
	}
	return normalizeBootOverride(power.Boot{
		Device: device, EFI: raw[0]&flagEFI != 0, Persistent: raw[0]&flagPersistent != 0,
	})
}

// normalizeBootOverride returns b in normal form: all overrides without a device are equal.
func normalizeBootOverride(b power.Boot) power.Boot {
	if b.Device == "" || b.Device == power.DeviceNone {
		return power.Boot{Device: power.DeviceNone}
	}
	return b
}

func encodeBootFlags(b power.Boot) []byte {
	raw := make([]byte, flagsLen)
	for selector, device := range ipmiBootDevices {
		if device == b.Device && selector != 0 {
			raw[0], raw[1] = flagValid, selector<<2
		}
	}
	if raw[0] == 0 {
		return raw
	}

	if b.EFI {
		raw[0] |= flagEFI
	}
	if b.Persistent {
		raw[0] |= flagPersistent
	}
	return raw
}
