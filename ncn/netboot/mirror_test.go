package netboot

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

const mirrorDisks = plainDisks + `/dev/nvme0n1 disk /dev/nvme0n1 2048 - SECOND
/dev/sdc disk /dev/sdc 2048 - FURTHER
`

// newMirrorOrder returns an order that erases three disks, and puts the system on a mirror of the
// given number of them. Zero means no mirror.
func newMirrorOrder(mirror int) ncn.InstallOrder {
	o := newOrder("r1")
	o.Erase = append(o.Erase, ncn.Disk{ID: "serial-SECOND"}, ncn.Disk{ID: "serial-FURTHER"})
	o.Mirror = mirror
	return o
}

func TestCheckNeedsEvidenceOfAMirror(t *testing.T) {
	for file, image := range map[string]ncn.ImageRef{
		"debian.fai.tmpl": {Path: "debian", Version: "12"}, "el.ks.tmpl": {Path: "el", Version: "9"},
	} {
		tests := map[string]*strings.Replacer{
			"order ignored":      strings.NewReplacer("{{.attr._mirror}}", "0"),
			"order in a comment": strings.NewReplacer("{{.attr._mirror}}", "0 # {{.attr._mirror}}"),
			"another level":      strings.NewReplacer("--level=1", "--level=10"),
		}

		for name, edit := range tests {
			t.Run(file+"/"+name, func(t *testing.T) {
				s, o := newSite(t), newMirrorOrder(2)
				o.Image = &image
				require.NoError(t, s.Check(t.Context(), o))

				s.write(file, edit.Replace(string(s.dir["kickstarts/"+file].Data)))
				err := s.Check(t.Context(), o)
				wantKind(t, err, lifecycle.Precondition)
				require.ErrorIs(t, err, ncn.ErrCannotMirror)

				o.Mirror = 0
				require.NoError(t, s.Check(t.Context(), o))
			})
		}
	}
}

// addMirrorTools gives the installer and the base file all that a mirror needs.
func (m *machine) addMirrorTools() {
	for _, name := range strings.Fields("parted mkfs.ext4 blkid") {
		require.NoError(m.t, os.Symlink("../machine.sh", m.root+"/bin/"+name))
	}
	m.writeFile("bin/modprobe", "#!/bin/sh\n")
	m.writeFile("bin/tar", "#!/bin/sh\ncat listing\n")
	m.writeFile("listing", "./usr/lib/grub/i386-pc/modinfo.sh\n./usr/sbin/update-initramfs\n./usr/sbin/mdadm\n")
}

func TestFAIHookMirrorsOnlyTheFirstDisks(t *testing.T) {
	withOrder(t, newMirrorOrder(2), mirrorDisks, func(m *machine) {
		m.addMirrorTools()

		output, log, err := m.runFAIHook(". ./disk_var.sh; echo $BOOT_DEVICE")

		require.NoError(t, err)
		require.Equal(t, "/dev/sdb /dev/nvme0n1\n", output)
		require.Regexp(t, "(?m)/dev/md/root /dev/sdb2 /dev/nvme0n1p2$", strings.Join(log, "\n"))
	})
}

func TestFAIHookErasesNothingWithoutTheProgramsForAMirror(t *testing.T) {
	for reason, file := range map[string]string{
		"mdadm in FAI": "bin/mdadm", "kernel module": "bin/modprobe", "mdadm in the base file": "listing",
	} {
		t.Run(reason, func(t *testing.T) {
			withOrder(t, newMirrorOrder(2), mirrorDisks, func(m *machine) {
				m.addMirrorTools()
				require.NoError(t, os.Remove(m.root+"/"+file))

				_, log, _ := m.runFAIHook("")

				require.Contains(t, m.wantStage(ncn.InstallRefused).Reason, reason)
				require.Equal(t, []string{rebooted}, slices.Compact(log))
			})
		})
	}
}

// runKickstartPre runs the %pre section without Anaconda, and returns the layout that it writes.
func (m *machine) runKickstartPre() string {
	_, script, _ := strings.Cut(kickstartSection.FindString(m.render("el.ks")), "\n")
	_, _, err := m.run(m.root+"/bin/sh", "-c", strings.TrimSuffix(script, "%end"))
	require.NoError(m.t, err)
	return m.readFile("disks.ks")
}

func TestKickstartLaysOutThePlannedDisks(t *testing.T) {
	const root = "raid / --device=root --fstype=xfs --level=1 raid.root.sdb raid.root.nvme0n1\n"
	tests := map[string]struct {
		mirror int
		isUEFI bool
		want   []string
	}{
		"plain": {mirror: 0, want: []string{"--only-use=sdb\n"}},
		"BIOS":  {mirror: 2, want: []string{"--only-use=sdb,nvme0n1\n", root, "biosboot --size=1 --ondisk=nvme0n1\n"}},
		"UEFI": {
			mirror: 2,
			isUEFI: true,
			want:   []string{"--boot-drive=sdb ", root, "=efi --level=1 raid.efi.sdb raid.efi.nvme0n1\n"},
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			withOrder(t, newMirrorOrder(tt.mirror), mirrorDisks, func(m *machine) {
				m.addMirrorTools()
				if tt.isUEFI {
					m.writeFile(efiVariable("BootOrder"), encodeBootOrder([]uint16{networkEntry}))
				}

				layout := m.runKickstartPre()

				for _, want := range tt.want {
					require.Contains(t, layout, want)
				}
			})
		})
	}
}

// Anaconda's automatic layout limits the root file system to 70 GiB, even without /home.
func TestRootFillsASingleDisk(t *testing.T) {
	withOrder(t, newMirrorOrder(0), mirrorDisks, func(m *machine) {
		require.Regexp(t, "reqpart --add-boot\npart / --fstype=xfs --size=1024 --grow\n$", m.runKickstartPre())
	})
}
