package ipmi_test

import (
	"net"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/ipmi"
)

func TestAddress(t *testing.T) {
	valid := map[string]string{
		"10.1.0.7":        "10.1.0.7:623",
		"10.1.0.7:6230":   "10.1.0.7:6230",
		"x3000c0s7b0":     "x3000c0s7b0:623",
		"X3000C0S7B0.hmn": "x3000c0s7b0.hmn:623",
		"bmc:623":         "bmc:623",
		"fe80::1":         "[fe80::1]:623",
		"[fe80::1]":       "[fe80::1]:623",
		"[fe80::1]:6230":  "[fe80::1]:6230",
		"fe80::1%eth0":    "[fe80::1%eth0]:623",
	}
	for host, want := range valid {
		t.Run(host, func(t *testing.T) {
			addr, err := ipmi.JoinAddress(host, 623)

			require.NoError(t, err)
			require.Equal(t, want, addr)
		})
	}

	for _, host := range []string{"", ":", ":623", "bmc:", "a b", "bmc:623x", "[]:1", "::1:623:"} {
		t.Run("invalid "+host, func(t *testing.T) {
			_, err := ipmi.JoinAddress(host, 623)

			require.Error(t, err)
		})
	}
}

// An accepted address has one host and one port, and is accepted again.
func FuzzAddress(f *testing.F) {
	for _, s := range []string{"10.1.0.7", "bmc:623", "[::1]:623", "fe80::1%eth0", "a:b:c", "[", "%"} {
		f.Add(s)
	}

	f.Fuzz(func(t *testing.T, host string) {
		addr, err := ipmi.JoinAddress(host, 623)
		if err != nil {
			return
		}

		h, port, err := net.SplitHostPort(addr)
		require.NoError(t, err)
		require.NotEmpty(t, h)
		require.NotEmpty(t, port)
		require.False(t, strings.ContainsAny(addr, " \t\n/;$`'\"\\@"), addr)

		again, err := ipmi.JoinAddress(addr, 1)
		require.NoError(t, err)
		require.Equal(t, addr, again)
	})
}

func TestDecode(t *testing.T) {
	none := power.Boot{Device: power.DeviceNone}
	tests := []struct {
		name    string
		flags   []byte
		invalid bool
		want    power.Boot
	}{
		{name: "valid bit", flags: []byte{0xa0, 0x04, 0, 0, 0}, want: power.Boot{Device: power.PXE, EFI: true}},
		{name: "no valid bit: what is left of an earlier boot", flags: []byte{0x20, 0x04, 0, 0, 0}, want: none},
		{name: "ipmi_sim loses the valid bit", flags: []byte{0x00, 0x04, 0, 0, 0}, want: none},
		{name: "parameter marked invalid", flags: []byte{0xa0, 0x04, 0, 0, 0}, invalid: true, want: none},
		{name: "no device", flags: []byte{0xe0, 0x00, 0, 0, 0}, want: none},
		{
			name:  "other bits of the second byte",
			flags: []byte{0x80, 0xc7, 0, 0, 0},
			want:  power.Boot{Device: power.PXE},
		},
		{name: "CD", flags: []byte{0x80, 0x14, 0, 0, 0}, want: power.Boot{Device: "cdrom"}},
		{name: "reserved", flags: []byte{0x80, 0x28, 0, 0, 0}, want: power.Boot{Device: "selector 0xa"}},
		{name: "too short", flags: []byte{0x80}, want: none},
		{name: "nothing", want: none},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			require.Equal(t, tt.want, ipmi.DecodeBootFlags(tt.flags, tt.invalid))
		})
	}
}

func FuzzDecode(f *testing.F) {
	f.Add([]byte{0xe0, 0x04, 0, 0, 0}, false)
	f.Add([]byte{}, true)

	f.Fuzz(func(t *testing.T, flags []byte, invalid bool) {
		b := ipmi.DecodeBootFlags(flags, invalid)
		require.NotEmpty(t, b.Device)
		raw, err := ipmi.EncodeBootFlags(b)
		if err == nil {
			require.Equal(t, b, ipmi.DecodeBootFlags(raw, false))
		}
	})
}

// No packet makes the program panic, and no packet within a session is accepted without the
// session's key.
func FuzzAccept(f *testing.F) {
	head := func(kind byte, n int) []byte {
		return []byte{6, 0, 0xff, 7, 6, kind, 0, 0, 0, 0, 0, 0, 0, 0, byte(n), 0}
	}
	f.Add(append(head(0x11, 36), make([]byte, 36)...))
	f.Add(append(head(0x11, 2), 0, 1)) // a BMC without a free session sends only the status
	f.Add(append(head(0x13, 8), make([]byte, 8)...))
	f.Add(append(head(0xc0, 16), make([]byte, 32)...))
	f.Add([]byte{6, 0, 0xff, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 16, 0x81, 0x1c, 0x63, 0x20, 0, 0x38})
	f.Add([]byte{6, 0, 0xff, 6, 0, 0, 0x11, 0xbe, 0x40, 0, 0, 0xff})
	for _, p := range forgedStatusPackets(1) {
		f.Add(p)
	}

	open := append(head(0x10, 8), 0, 0, 0, 0, 0xa3, 0xa2, 0xa1, 0xa0)
	rakp1 := append(head(0x12, 28), make([]byte, 28)...)
	rakp3 := append(head(0x14, 8), make([]byte, 8)...)
	f.Fuzz(func(t *testing.T, p []byte) {
		for _, sent := range [][][]byte{nil, {open}, {rakp1}, {rakp3}, {open, rakp1, rakp3}} {
			accepted, err := ipmi.AcceptsLastPacket(sent, [][]byte{p, p, p})
			require.NoError(t, err)
			isRMCPPlus := len(p) > 10 && p[4] == 6
			if accepted && isRMCPPlus {
				require.NotEqual(t, byte(0), p[5]&0x3f, "a packet within a session was accepted without a key")
			}
		}
	})
}
