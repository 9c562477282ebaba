package netboot

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/ncn"
)

func TestSelectDevices(t *testing.T) {
	// The installer reports each disk as "DEVICE SIZE WWN SERIAL".
	const system, data = "/dev/sdb 2048 0xAB SYS", "/dev/nvme0n1 64 - DATA 1"
	kept := []ncn.Disk{{ID: "serial-DATA 1", Size: 64}}
	byWWN := terms{UUID: board, Erase: []ncn.Disk{{ID: "wwn-0xab", Size: 2048}}, Keep: kept}
	erasing := func(ids ...string) (t terms) {
		for _, id := range ids {
			t.Erase = append(t.Erase, ncn.Disk{ID: id})
		}
		return t
	}
	renamed := ncn.Disk{ID: "wwn-eui.01", Size: 64, Serial: "DATA 1"} // another udev has another WWN
	keeping := func(d ncn.Disk) terms { return terms{Erase: byWWN.Erase, Keep: []ncn.Disk{d}} }

	tests := map[string]struct {
		terms terms
		uuid  string
		seen  []string
		want  string // "" for a refusal
	}{
		"by WWN":                    {terms: byWWN, uuid: board, seen: []string{data, system}, want: "/dev/sdb"},
		"by serial, without a size": {terms: erasing("serial-SYS"), seen: []string{system, data}, want: "/dev/sdb"},
		"two, in the order's order": {
			terms: erasing("serial-DATA 1", "wwn-0xAB"),
			seen:  []string{system, data},
			want:  "/dev/nvme0n1 /dev/sdb",
		},
		"a new disk is left alone": {
			terms: byWWN,
			uuid:  board,
			seen:  []string{"/dev/sda 2048 - -", data, system},
			want:  "/dev/sdb",
		},
		"other board":         {terms: byWWN, uuid: "5e1f0000", seen: []string{system, data}, want: ""},
		"no board":            {terms: byWWN, seen: []string{system, data}, want: ""},
		"system disk missing": {terms: byWWN, uuid: board, seen: []string{"/dev/sdb 2048 0xAC SYS", data}, want: ""},
		"kept disk missing":   {terms: byWWN, uuid: board, seen: []string{system}, want: ""},
		"no disk":             {terms: byWWN, uuid: board, want: ""},
		"other size":          {terms: byWWN, uuid: board, seen: []string{"/dev/sdb 2049 0xAB SYS", data}, want: ""},
		"size does not break a tie": {
			terms: byWWN,
			uuid:  board,
			seen:  []string{system, "/dev/sdc 1 0xAB X", data},
			want:  "",
		},
		"one disk under two IDs": {terms: erasing("serial-SYS", "wwn-0xAB"), seen: []string{system}, want: ""},
		"erased and kept": {
			terms: terms{Erase: byWWN.Erase, Keep: []ncn.Disk{{ID: "serial-SYS"}}},
			seen:  []string{system},
			want:  "",
		},
		"kept by its serial": {terms: keeping(renamed), seen: []string{system, data}, want: "/dev/sdb"},
		"kept serial twice":  {terms: keeping(renamed), seen: []string{system, data, "/dev/sdc 64 - DATA 1"}, want: ""},
		"kept serial of other size": {
			terms: keeping(renamed),
			seen:  []string{system, "/dev/sdc 65 - DATA 1"},
			want:  "",
		},
		"kept ID before the serial": {
			terms: keeping(renamed),
			seen:  []string{system, data, "/dev/sdc 64 eui.01 DATA 1"},
			want:  "/dev/sdb",
		},
		"kept without a serial": {
			terms: keeping(ncn.Disk{ID: "wwn-0x1"}),
			seen:  []string{system, "/dev/sdc 64 - -"},
			want:  "",
		},
		"kept serial is erased": {
			terms: keeping(ncn.Disk{ID: "wwn-0x1", Serial: "SYS"}),
			seen:  []string{system},
			want:  "",
		},
		"erased only by its ID":  {terms: terms{Erase: []ncn.Disk{renamed}}, seen: []string{data}, want: ""},
		"prefix of a serial":     {terms: erasing("serial-DATA"), seen: []string{data}, want: ""},
		"WWN as a serial":        {terms: erasing("serial-0xAB"), seen: []string{system}, want: ""},
		"dash is no ID":          {terms: erasing("wwn--"), seen: []string{data}, want: ""},
		"device twice":           {terms: byWWN, uuid: board, seen: []string{system, "/dev/sdb 64 - DATA 1"}, want: ""},
		"device with a command":  {terms: erasing("serial-SYS"), seen: []string{"/dev/sdb;reboot 1 - SYS"}, want: ""},
		"another disk malformed": {terms: erasing("serial-SYS"), seen: []string{system, "/dev/sdc - - SYS"}, want: ""},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			got, err := selectDevices(tt.terms, tt.uuid, tt.seen)

			if tt.want == "" {
				require.Error(t, err)
				require.Empty(t, got)
				return
			}
			require.NoError(t, err)
			require.Equal(t, tt.want, strings.Join(got, " "))
		})
	}
}

func FuzzBeginRequest(f *testing.F) {
	f.Add(rightMachine)
	f.Add(rightMachine + "disk /dev/sdc 2048 0x5000c5 -\r\nuuid\n")
	o := newOrder("r1")

	f.Fuzz(func(t *testing.T, body string) {
		m := parseMessage([]byte(body))
		paths, err := selectDevices(terms{Erase: o.Erase, Keep: o.Keep}, m.only("uuid"), m["disk"])
		if err != nil {
			return
		}

		isPlanned := func(line string) bool {
			words := strings.FieldsFunc(line, func(r rune) bool { return r == ' ' })
			return words[0] == paths[0] && strings.EqualFold(words[2], "0x5000c5")
		}
		require.Len(t, paths, 1)
		require.NotRegexp(t, `[ \n;$.*]`, paths[0], "the path must be safe for a shell")
		require.True(t, slices.ContainsFunc(m["disk"], isPlanned), "%s is not the planned disk", paths[0])
	})
}
