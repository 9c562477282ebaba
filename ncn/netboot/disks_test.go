package netboot

import (
	"slices"
	"strings"
	"testing"

	"github.com/ncnkit/lifecycle/ncn"
)

func TestSelectDevices(t *testing.T) {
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
	for name, c := range map[string]struct {
		terms terms
		uuid  string
		seen  []string
		want  string // "" for a refusal
	}{
		"by WWN":                    {byWWN, board, []string{data, system}, "/dev/sdb"},
		"by serial, without a size": {erasing("serial-SYS"), "", []string{system, data}, "/dev/sdb"},
		"two, in the order's order": {
			erasing("serial-DATA 1", "wwn-0xAB"), "", []string{system, data}, "/dev/nvme0n1 /dev/sdb",
		},
		"a new disk is left alone":  {byWWN, board, []string{"/dev/sda 2048 - -", data, system}, "/dev/sdb"},
		"other board":               {byWWN, "5e1f0000", []string{system, data}, ""},
		"no board":                  {byWWN, "", []string{system, data}, ""},
		"system disk missing":       {byWWN, board, []string{"/dev/sdb 2048 0xAC SYS", data}, ""},
		"kept disk missing":         {byWWN, board, []string{system}, ""},
		"no disk":                   {byWWN, board, nil, ""},
		"other size":                {byWWN, board, []string{"/dev/sdb 2049 0xAB SYS", data}, ""},
		"size does not break a tie": {byWWN, board, []string{system, "/dev/sdc 1 0xAB X", data}, ""},
		"one disk under two IDs":    {erasing("serial-SYS", "wwn-0xAB"), "", []string{system}, ""},
		"erased and kept": {
			terms{Erase: byWWN.Erase, Keep: []ncn.Disk{{ID: "serial-SYS"}}}, "", []string{system}, "",
		},
		"kept by its serial":        {keeping(renamed), "", []string{system, data}, "/dev/sdb"},
		"kept serial twice":         {keeping(renamed), "", []string{system, data, "/dev/sdc 64 - DATA 1"}, ""},
		"kept serial of other size": {keeping(renamed), "", []string{system, "/dev/sdc 65 - DATA 1"}, ""},
		"kept ID before the serial": {
			keeping(renamed), "", []string{system, data, "/dev/sdc 64 eui.01 DATA 1"}, "/dev/sdb",
		},
		"kept without a serial":  {keeping(ncn.Disk{ID: "wwn-0x1"}), "", []string{system, "/dev/sdc 64 - -"}, ""},
		"kept serial is erased":  {keeping(ncn.Disk{ID: "wwn-0x1", Serial: "SYS"}), "", []string{system}, ""},
		"erased only by its ID":  {terms{Erase: []ncn.Disk{renamed}}, "", []string{data}, ""},
		"prefix of a serial":     {erasing("serial-DATA"), "", []string{data}, ""},
		"WWN as a serial":        {erasing("serial-0xAB"), "", []string{system}, ""},
		"dash is no ID":          {erasing("wwn--"), "", []string{data}, ""},
		"device twice":           {byWWN, board, []string{system, "/dev/sdb 64 - DATA 1"}, ""},
		"device with a command":  {erasing("serial-SYS"), "", []string{"/dev/sdb;reboot 1 - SYS"}, ""},
		"another disk malformed": {erasing("serial-SYS"), "", []string{system, "/dev/sdc - - SYS"}, ""},
	} {
		got, err := selectDevices(c.terms, c.uuid, c.seen)
		if strings.Join(got, " ") != c.want || (err == nil) != (c.want != "") {
			t.Errorf("%s: got %q, %v; want %q", name, got, err, c.want)
		}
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
		if len(paths) != 1 || strings.ContainsAny(paths[0], " \n;$.*") || !slices.ContainsFunc(m["disk"], isPlanned) {
			t.Errorf("got the devices %q", paths)
		}
	})
}
