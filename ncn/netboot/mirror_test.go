package netboot

import (
	"errors"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

const mirrorDisks = plainDisks + `/dev/nvme0n1 disk /dev/nvme0n1 2048 - SECOND
/dev/sdc disk /dev/sdc 2048 - FURTHER
`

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
		for name, edit := range map[string]*strings.Replacer{
			"order ignored":      strings.NewReplacer("{{.attr._mirror}}", "0"),
			"order in a comment": strings.NewReplacer("{{.attr._mirror}}", "0 # {{.attr._mirror}}"),
			"another level":      strings.NewReplacer("--level=1", "--level=10"),
		} {
			t.Run(file+"/"+name, func(t *testing.T) {
				s, o := newSite(t), newMirrorOrder(2)
				o.Image = &image
				must(t, s.Check(t.Context(), o))
				s.write(file, edit.Replace(string(s.folder["kickstarts/"+file].Data)))
				err := s.Check(t.Context(), o)
				wantKind(t, err, lifecycle.Precondition)
				if !errors.Is(err, ncn.ErrCannotMirror) {
					t.Errorf("got %v, want ErrCannotMirror", err)
				}
				o.Mirror = 0
				must(t, s.Check(t.Context(), o))
			})
		}
	}
}

// addMirrorTools gives the installer and the base file all that a mirror needs.
func (m *machine) addMirrorTools() {
	for _, name := range strings.Fields("parted mkfs.ext4 blkid") {
		must(m.t, os.Symlink("../machine.sh", m.top+"/bin/"+name))
	}
	m.put("bin/modprobe", "#!/bin/sh\n")
	m.put("bin/tar", "#!/bin/sh\ncat listing\n")
	m.put("listing", "./usr/lib/grub/i386-pc/modinfo.sh\n./usr/sbin/update-initramfs\n./usr/sbin/mdadm\n")
}

func TestFAIHookMirrorsOnlyTheFirstDisks(t *testing.T) {
	withOrder(t, newMirrorOrder(2), mirrorDisks, func(m *machine) {
		m.addMirrorTools()
		output, log, err := m.runFAIHook(". ./disk_var.sh; echo $BOOT_DEVICE")
		isArray := func(line string) bool { return strings.HasSuffix(line, "/dev/md/root /dev/sdb2 /dev/nvme0n1p2") }
		if err != nil || output != "/dev/sdb /dev/nvme0n1\n" || !slices.ContainsFunc(log, isArray) {
			t.Errorf("got %q, %v and the commands %q", output, err, log)
		}
	})
}

func TestFAIHookErasesNothingWithoutTheProgramsForAMirror(t *testing.T) {
	for reason, file := range map[string]string{
		"mdadm in FAI": "bin/mdadm", "kernel module": "bin/modprobe", "mdadm in the base file": "listing",
	} {
		withOrder(t, newMirrorOrder(2), mirrorDisks, func(m *machine) {
			m.addMirrorTools()
			must(t, os.Remove(m.top+"/"+file))
			_, log, _ := m.runFAIHook("")
			got := m.wantStage(ncn.InstallRefused).Reason
			if !strings.Contains(got, reason) || !slices.Equal(slices.Compact(log), []string{rebooted}) {
				t.Errorf("got %q and the commands %q, want %q and only a reboot", got, log, reason)
			}
		})
	}
}

// The test runs the section %pre, and no Anaconda.
func TestKickstartLaysOutThePlannedDisks(t *testing.T) {
	const root = "raid / --device=root --fstype=xfs --level=1 raid.root.sdb raid.root.nvme0n1\n"
	for name, c := range map[string]struct {
		mirror int
		want   []string
	}{
		"plain": {0, []string{"--only-use=sdb\n"}},
		"BIOS":  {2, []string{"--only-use=sdb,nvme0n1\n", root, "biosboot --size=1 --ondisk=nvme0n1\n"}},
		"UEFI":  {2, []string{"--boot-drive=sdb ", root, "=efi --level=1 raid.efi.sdb raid.efi.nvme0n1\n"}},
	} {
		withOrder(t, newMirrorOrder(c.mirror), mirrorDisks, func(m *machine) {
			m.addMirrorTools()
			if name == "UEFI" {
				m.put(efiVariable("BootOrder"), encodeBootOrder([]uint16{networkEntry}))
			}
			_, script, _ := strings.Cut(kickstartSection.FindString(m.render("el.ks")), "\n")
			_, _, err := m.run(m.top+"/bin/sh", "-c", strings.TrimSuffix(script, "%end"))
			must(t, err)
			for _, want := range c.want {
				if got := m.get("disks.ks"); !strings.Contains(got, want) {
					t.Errorf("%s: want %q in\n%s", name, want, got)
				}
			}
		})
	}
}

// Anaconda's automatic layout limits the root file system to 70 GiB, even without /home.
func TestRootFillsASingleDisk(t *testing.T) {
	withOrder(t, newMirrorOrder(0), mirrorDisks, func(m *machine) {
		_, script, _ := strings.Cut(kickstartSection.FindString(m.render("el.ks")), "\n")
		_, _, err := m.run(m.top+"/bin/sh", "-c", strings.TrimSuffix(script, "%end"))
		must(t, err)
		const want = "reqpart --add-boot\npart / --fstype=xfs --size=1024 --grow\n"
		if got := m.get("disks.ks"); !strings.HasSuffix(got, want) {
			t.Errorf("want %q at the end of\n%s", want, got)
		}
	})
}
