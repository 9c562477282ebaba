package netboot

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/ncn"
)

// These tests have plain files in place of efivarfs, and no firmware. The formats are those of the
// UEFI specification, 3.1.3 and 10.3.5.1, after efivarfs's four bytes of attributes.

const (
	oldPartition  = "0a1b2c3d-4e5f-4071-8293-a4b5c6d7e8f9"
	newPartition  = "f1e2d3c4-b5a6-4978-8a9b-0c1d2e3f4051"
	keptPartition = "11111111-2222-4333-8444-555555555555"
	attributes    = "\x07\x00\x00\x00"
)

func efiVariable(name string) string {
	return "sys/firmware/efi/efivars/" + name + "-8be4df61-93ca-11d2-aa0d-00e098032b8c"
}

func encodeBootOrder(order []uint16) string {
	data, _ := binary.Append([]byte(attributes), binary.LittleEndian, order)
	return string(data)
}

// putBootEntry writes an entry for a GPT partition, or without one for a network interface.
func (m *machine) putBootEntry(number uint16, partition string) {
	path := "\x03\x0b\x25\x00" + strings.Repeat("\x00", 33)
	if partition != "" {
		guid, err := hex.DecodeString(strings.ReplaceAll(partition, "-", ""))
		require.NoError(m.t, err)
		for _, field := range [][]byte{guid[:4], guid[4:6], guid[6:8]} {
			slices.Reverse(field)
		}
		path = "\x04\x01\x2a\x00\x01" + strings.Repeat("\x00", 19) + string(guid) + "\x02\x02"
	}
	path += "\x7f\xff\x04\x00"

	const active, label = "\x01\x00\x00\x00", "A\x00\x00\x00"
	length := string([]byte{byte(len(path)), 0})
	m.writeFile(efiVariable(fmt.Sprintf("Boot%04X", number)), attributes+active+length+label+path)
}

// The numbers of boot entries. 0x0a is a line feed, and 0x2acc shows the order of the bytes.
const networkEntry, oldEntry, keptEntry, otherEntry, newEntry = 0x0a, 1, 0x2acc, 3, 0x1f

// beginWithUEFI runs begin, and gives the system disk a new partition.
func (m *machine) beginWithUEFI(order ...uint16) {
	for number, partition := range map[uint16]string{
		networkEntry: "", otherEntry: "", oldEntry: oldPartition, keptEntry: keptPartition,
	} {
		m.putBootEntry(number, partition)
	}
	m.writeFile(efiVariable("BootOrder"), encodeBootOrder(order))
	m.writeFile("partitions", "/dev/sda1 "+keptPartition+"\n/dev/sdb1 "+oldPartition+"\n")

	m.wantPlainDisksErased()
	m.writeFile("partitions", "/dev/sda1 "+keptPartition+"\n/dev/sdb1 "+newPartition+"\n")
}

func TestGuardKeepsTheBootOrder(t *testing.T) {
	type order = []uint16
	const network, old, kept, other, fresh = networkEntry, oldEntry, keptEntry, otherEntry, newEntry
	usual, want := order{network, old, kept}, order{network, fresh, kept}
	cases := map[string]struct {
		before    order // the boot order before the installation
		created   order // the entries that the installer creates
		installed order // the boot order that the installer leaves
		want      order
		fails     bool
	}{
		"entry outside the order": {before: usual, created: order{fresh}, installed: usual, want: want},
		"entry put first": {
			before:    usual,
			created:   order{fresh},
			installed: order{fresh, network, old, kept},
			want:      want,
		},
		"number used again": {before: usual, created: order{old}, installed: order{old, network, kept}, want: usual},
		"disk first": {
			before:    order{old, network},
			created:   order{fresh},
			installed: order{old, network},
			want:      order{fresh, network},
		},
		"no old entry": {
			before:    order{network, kept},
			created:   order{fresh},
			installed: order{fresh, network, kept},
			want:      order{network, kept, fresh},
		},
		"no new entry": {before: usual, installed: usual, want: usual},
		"mirror, and an entry of the site": {
			before:    usual,
			created:   order{fresh, 0x20},
			installed: order{other, 0x20, fresh},
			want:      order{network, fresh, 0x20, kept, other},
		},
		"failed installation": {
			before:    usual,
			created:   order{fresh},
			installed: order{fresh, network, old, kept},
			want:      want,
			fails:     true,
		},
	}

	for name, c := range level.SampleNamed(t, cases, "entry put first", "disk first") {
		t.Run(name, func(t *testing.T) {
			withMachine(t, plainDisks, func(m *machine) {
				m.beginWithUEFI(c.before...)
				for _, number := range c.created {
					m.putBootEntry(number, newPartition)
				}
				m.writeFile(efiVariable("BootOrder"), encodeBootOrder(c.installed))

				command, argument := "done", m.root+"/target"
				if c.fails {
					command = "failed"
				}
				_, _, err := m.runGuard(command, argument)

				require.NoError(t, err)
				require.Equal(t, encodeBootOrder(c.want), m.readFile(efiVariable("BootOrder")))
			})
		})
	}
}

func TestGuardFailsIfTheFirmwareIgnoresTheBootOrder(t *testing.T) {
	withMachine(t, plainDisks, func(m *machine) {
		m.beginWithUEFI(networkEntry, oldEntry)
		m.putBootEntry(newEntry, newPartition)
		dd := filepath.Join(m.root, "bin/dd")
		require.NoError(t, os.Remove(dd))
		require.NoError(t, os.Symlink("../machine.sh", dd)) // succeeds, and writes nothing

		_, _, err := m.runGuard("done", m.root+"/target")

		require.Error(t, err)
		m.wantStage(ncn.InstallFailed)
	})
}

// In Debian 12, FAI only suggests dosfstools, and GRUB only recommends efibootmgr.
func TestFAIHookErasesNothingWithoutTheProgramsForUEFI(t *testing.T) {
	const grub, manager = "./usr/lib/grub/x86_64-efi/modinfo.sh ", "./usr/bin/efibootmgr "
	tests := map[string]struct {
		mkfs, base string
		want       ncn.InstallStage
	}{
		"complete":      {"mkfs.vfat", grub + manager, ncn.InstallBegun},
		"no dosfstools": {"mkfs.ext4", grub + manager, ncn.InstallRefused},
		"no efibootmgr": {"mkfs.vfat", grub, ncn.InstallRefused},
		"GRUB for BIOS": {"mkfs.vfat", "./usr/lib/grub/i386-pc/modinfo.sh " + manager, ncn.InstallRefused},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			withMachine(t, plainDisks, func(m *machine) {
				m.writeFile(efiVariable("BootOrder"), encodeBootOrder([]uint16{networkEntry}))
				m.writeFile("bin/"+tt.mkfs, "")
				m.writeFile("bin/tar", "#!/bin/sh\nprintf '%s\\n' "+tt.base)

				_, log, _ := m.runFAIHook("")

				m.wantStage(tt.want)
				if tt.want == ncn.InstallRefused {
					require.Equal(t, []string{rebooted}, slices.Compact(log))
				}
			})
		})
	}
}
