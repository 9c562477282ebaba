package netboot

import (
	"archive/tar"
	"context"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestShippedTemplatesPassLint(t *testing.T) {
	for _, installer := range []string{"fai", "kickstart"} {
		t.Run(installer, func(t *testing.T) {
			dir, err := Templates(installer)
			require.NoError(t, err)
			cfg := bootsrv.Config{Content: bootsrv.NewFS(dir)}

			findings, err := Lint(t.Context(), cfg)
			require.NoError(t, err)
			require.Empty(t, findings)

			findings, err = bootsrv.Lint(t.Context(), cfg)
			require.NoError(t, err)
			require.Empty(t, findings)
		})
	}

	_, err := Templates("..")
	wantKind(t, err, lifecycle.Invalid)
}

func TestLintRefusesUnsafeTemplates(t *testing.T) {
	const script, fai, elScript, ks = "debian.ipxe.tmpl", "debian.fai.tmpl", "el.ipxe.tmpl", "el.ks.tmpl"

	// Each case edits one of these templates, which pass the check as they are shipped.
	el := &ncn.ImageRef{Path: "el", Version: "9"}
	for _, image := range []*ncn.ImageRef{nil, el} {
		o := newOrder("r1")
		o.Image = image
		require.NoError(t, newSite(t).Check(t.Context(), o))
	}

	tests := map[string]struct{ file, old, new string }{
		"no ticket":                  {script, " ${lifecycle}", ""},
		"ticket in a comment":        {script, " ${lifecycle}", "\n# ${lifecycle}"},
		"second kernel":              {script, "\nboot\n", "\nboot || kernel debian-12.linux FAI_ACTION=install\n"},
		"no kernel":                  {script, "\nkernel ", "\necho "},
		"no iPXE":                    {script, "#!ipxe\n", ""},
		"unset attribute":            {script, "ip=dhcp", "ip={{.attr.ip}}"},
		"missing file":               {script, "\nboot\n", "\ninitrd {{.base}}/kickstart/firmware.cpio\nboot\n"},
		"missing relative file":      {script, "\nboot\n", "\ninitrd --name x firmware.cpio\nboot\n"},
		"path outside the directory": {script, "\nboot\n", "\ninitrd {{.base}}/images/firmware.cpio\nboot\n"},
		"config elsewhere":           {script, "{{.base}}/boot/fai/debian.tar", "nfs://head/srv/fai/config"},
		"opaque config":              {script, "/boot/fai/debian.tar", "/kickstart/debian-12.initrd"},
		"device as a parameter":      {script, "ip=dhcp", "coreos.inst.install_dev=vda"},
		"second kickstart":           {elScript, "set extra ", "set extra inst.ks=http://other/ks "},
		"DOS line ending":            {fai, "sleep 60; done\n", "sleep 60; done\r\n"},
		"variable set twice":         {elScript, "set extra ", "set extra inst.ks=http://other/ks\nset extra "},
		"variable set again":         {elScript, "\nkernel ", "\nset extra inst.ks=http://other/ks\nkernel "},
		"variable on a condition":    {elScript, "\nkernel ", "\nisset ${x} || set extra:string ks=nfs:a\nkernel "},
		"variable in a variable": {
			elScript,
			"set extra ",
			"set a inst.ks=http://other/ks\nset a b\nset extra ${a} ",
		},
		"FAI without begin":       {fai, "sh /tmp/guard.sh begin", "echo"},
		"FAI without done":        {fai, "\nsh /tmp/guard.sh done", "\n# sh /tmp/guard.sh done"},
		"hook of another class":   {fai, "partition.DEFAULT", "partition.WORKER"},
		"hook not executable":     {fai, "partition.DEFAULT.sh --\n#!/bin/bash", "partition.DEFAULT.sh --"},
		"hook replaced":           {fai, "-- scripts/DEFAULT/10-system --", "-- hooks/partition.DEFAULT.sh --"},
		"FAI with a device":       {fai, "disk_config disk1", "disk_config sda"},
		"missing base file":       {fai, "/kickstart/debian-", "/kickstart/base.tar #"},
		"kickstart without begin": {ks, "devices=$(sh /tmp/guard.sh begin)", "devices=x # guard.sh begin"},
		"own guard":               {ks, "{{.base}}/boot/guard.sh", "http://other/guard.sh"},
		"failure ignored":         {ks, "%pre --erroronfail", "%pre"},
		"guard after partitions":  {ks, "%pre --erroronfail", "%pre-install --erroronfail"},
		"clearpart with a device": {ks, "--drives=$drives", "--drives=sda"},
		"part on a device":        {ks, "reqpart", "part / --ondisk nvme0n1\nreqpart"},
		"command on a device":     {ks, "set -e", "wipefs -a /dev/vdb1"},
		"device by path":          {ks, "set -e", "wipefs -a /dev/disk/by-path/pci-0000:00:1f.2-ata-1"},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			s, o := newSite(t), newOrder("r1")
			if strings.HasPrefix(tt.file, "el") {
				o.Image = el
			}
			text := string(s.dir["kickstarts/"+tt.file].Data)
			require.Contains(t, text, tt.old)

			s.write(tt.file, strings.Replace(text, tt.old, tt.new, 1))
			wantKind(t, s.Check(t.Context(), o), lifecycle.Precondition)

			findings, err := Lint(t.Context(), s.cfg.Server)
			require.NoError(t, err)
			require.NotEmpty(t, findings)
			require.True(t, findings[0].Severe, "%v", findings)
		})
	}
}

func TestLintFollowsOtherInstallers(t *testing.T) {
	const fetch = "curl -o /tmp/guard.sh {{.base}}/boot/guard.sh"
	tests := map[string]struct{ parameter, template string }{
		"preseed": {"url", "d-i partman/early_command string " + fetch + "; \\\n d=$(sh /tmp/guard.sh begin)\n" +
			"d-i preseed/late_command string sh /tmp/guard.sh done /target\n"},
		"Ignition": {"ignition.config.url", `{"a":"x #y","source":"{{.base}}/boot/guard.sh",` +
			`"device":"/dev/disk/by-id/coreos-boot-disk","b":"/bin/guard.sh begin\n","c":"/bin/guard.sh done /"}`},
	}

	for name, c := range tests {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, func(c *Config) { c.Image = ncn.ImageRef{Path: "other"} })
			s.write("other.ipxe", "#!ipxe\nchain second.ipxe\n")
			s.write("second.ipxe.tmpl",
				"#!ipxe\nkernel debian-12.linux "+c.parameter+"={{.base}}/kickstart/config ${lifecycle}\nboot\n")
			s.write("config.tmpl", c.template)
			require.NoError(t, s.Check(t.Context(), newOrder("r1")))

			for _, unsafe := range []string{strings.Replace(c.template, "begin", "", 1), c.template + " /dev/sda"} {
				s.write("config.tmpl", unsafe)
				wantKind(t, s.Check(t.Context(), newOrder("r1")), lifecycle.Precondition)
			}
		})
	}
}

func TestLintFollowsVariablesThroughScripts(t *testing.T) {
	s := newSite(t, func(c *Config) { c.Image = ncn.ImageRef{Path: "menu", Version: "12"} })
	s.write("menu.ipxe", "#!ipxe\nset try 1\nset try 2\nset extra console=tty0 console=ttyS0\nchain debian.ipxe\n")
	require.NoError(t, s.Check(t.Context(), newOrder("r1")))

	s.write("menu.ipxe", "#!ipxe\nset extra FAI_CONFIG_SRC=nfs://head/config\nchain debian.ipxe\n")
	wantKind(t, s.Check(t.Context(), newOrder("r1")), lifecycle.Precondition)
}

type unreadableFS struct{}

func (unreadableFS) Open(string) (fs.File, error) { return nil, fs.ErrPermission }

func TestUnreadableDirIsTemporaryAndEmptyFileIsNot(t *testing.T) {
	s := newSite(t, func(c *Config) { c.Server.Content = bootsrv.NewFS(unreadableFS{}) })
	wantKind(t, s.Check(t.Context(), newOrder("r1")), lifecycle.Unavailable)

	s = newSite(t)
	s.write("debian-12.initrd", "")
	wantKind(t, s.Check(t.Context(), newOrder("r1")), lifecycle.Precondition)
}

func TestFAIGetsExecutableHooks(t *testing.T) {
	withRunningOrder(t, func(ctx context.Context, t *testing.T, s *site, o ncn.InstallOrder) {
		require.NoError(t, s.Arm(ctx, o))

		archive := tar.NewReader(strings.NewReader(s.wantStatus(http.StatusOK, "/boot/fai/debian.tar", "")))
		modes := map[string]int64{}
		for header, err := archive.Next(); err == nil; header, err = archive.Next() {
			modes[header.Name] = header.Mode
		}

		require.EqualValues(t, 0o755, modes["hooks/partition.DEFAULT.sh"])
		require.EqualValues(t, 0o644, modes["disk_config/BIOS"])
	})
}

func TestLintTellsAMissingFileFromAHardLink(t *testing.T) {
	templates, err := Templates("fai")
	require.NoError(t, err)
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(dir, templates))
	file := filepath.Join(dir, "kickstarts", "debian.fai.tmpl")
	lint := func() string {
		findings, err := Lint(t.Context(), bootsrv.Config{Content: bootsrv.NewDir(dir)})
		require.NoError(t, err)
		return fmt.Sprint(findings)
	}

	require.NoError(t, os.Link(file, filepath.Join(t.TempDir(), "link")))
	findings := lint()
	require.Contains(t, findings, "hard links")
	require.NotContains(t, findings, "missing from")

	require.NoError(t, os.Remove(file))
	findings = lint()
	require.Contains(t, findings, "missing from")
	require.NotContains(t, findings, "hard links")
}
