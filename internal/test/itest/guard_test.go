package itest_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// guard is a script that wraps each destructive program on the PATH of a simulated node. It allows
// only the commands of the wipe script, on a single loop device that is backed by one of the test's
// files. It identifies a device by its number, not its name, and logs all requests and refusals in
// the image directory.
const guard = `#!/bin/sh
set -eu
LC_ALL=C
images=@images@
real=@real@
name=${0##*/}
refuse() {
  printf '%s\n' "$name $*" >>"$images/refused"
  printf 'guard: %s\n' "$name $*" >&2
  exit 99
}
ours() {
  case $1 in
  /dev/*/* | *.*) return 1 ;;
  /dev/loop[0-9]*) ;;
  *) return 1 ;;
  esac
  [ -b "$1" ] && ! [ -L "$1" ] || return 1
  at=$(readlink -f "/sys/dev/block/$(stat -c %Hr:%Lr "$1")") || return 1
  [ "${at##*/}" = "${1#/dev/}" ] || return 1
  case $at in
  /sys/devices/virtual/block/loop*/loop*p*) at=${at%/*} ;;
  /sys/devices/virtual/block/loop*) ;;
  *) return 1 ;;
  esac
  file=$(cat "$at/loop/backing_file") || return 1
  case $file in
  "$images"/*) [ -f "$file" ] ;;
  *) return 1 ;;
  esac
}
case "$name $*" in # reads only
"dd if="*" of=/dev/null "*) ours "${1#if=}" && exec "$real/dd" "$@" ;;
"dd ${1-} bs=1048576 count=1 iflag=direct") [ "${1%%=*}" = if ] && ours "${1#if=}" && exec "$real/dd" "$@" ;;
'mdadm --examine --export '*) # as mdadm 4.2 names a member's array, of version 1.2
  ours "$3" && printf 'MD_NAME=%s\n' "$(tail -c +4129 "$3" | head -c 32 | tr -d '\0')" && exit 0
  ;;
esac
printf '%s\n' "$name $*" >>"$images/asked"
case $name in
wipefs) options=' --all --no-act ' ;;
sgdisk) options=' --zap-all ' ;;
umount)
  [ $# -eq 2 ] && [ "$1" = --recursive ] || refuse "$@"
  ours "$(awk -v at="$2" '$5 == at { source = $(NF - 1) } END { print source }' /proc/self/mountinfo)" || refuse "$@"
  for below in $(awk -v at="$2/" 'index($5, at) == 1 { print $(NF - 1) }' /proc/self/mountinfo); do
    [ "$below" = tmpfs ] || ours "$below" || refuse "$@"
  done
  exec "$real/$name" "$@"
  ;;
dd) # what zeroes the start of a disk, to the letter
  [ $# -eq 5 ] && [ "$1 ${2%%=*} $3 $4 $5" = 'if=/dev/zero of bs=1048576 count=1 conv=fsync' ] || refuse "$@"
  ours "${2#of=}" || refuse "$@"
  exec "$real/$name" "$@"
  ;;
perl) # what asks whether a device is in use, to the letter
  [ $# -eq 4 ] && [ "$1 $2" = '-MFcntl -e' ] && [ "$3" = 'sysopen(my $f, $ARGV[0], O_RDONLY | O_EXCL) or die "$ARGV[0]: $!\n"' ] || refuse "$@"
  ours "$4" || refuse "$@"
  exec "$real/$name" "$@"
  ;;
*) refuse "$@" ;;
esac
devices=0
for arg; do
  case $arg in
  -*)
    case $options in
    *" $arg "*) ;;
    *) refuse "$@" ;;
    esac
    ;;
  *)
    ours "$arg" || refuse "$@"
    devices=$((devices + 1))
    ;;
  esac
done
[ "$devices" -eq 1 ] && [ $# -eq 2 ] || refuse "$@"
tries=0
while [ "$name" = sgdisk ] && [ -e "$images/hold" ] && [ "$tries" -lt 10000 ]; do
  tries=$((tries + 1))
  sleep 0.02
done
exec "$real/$name" "$@"
`

// guarded lists the destructive programs that a wipe might call. Only the first five are ever
// allowed to change anything, because the node has no volume groups or arrays.
var guarded = []string{
	"wipefs", "sgdisk", "umount", "perl", "dd", "vgchange", "vgremove", "mdadm", "sfdisk", "fdisk", "parted",
	"blkdiscard", "shred", "dmsetup", "swapoff", "reboot",
}

// installGuard puts the guard into bin, in front of the programs in actual.
func installGuard(t *testing.T, bin, images, actual string) {
	t.Helper()
	for _, dir := range []string{bin, images, actual} {
		require.Regexp(t, `^/[A-Za-z0-9/_.-]+$`, dir, "a path that needs no quotes")
	}

	text := strings.NewReplacer("@images@", images, "@real@", actual).Replace(guard)
	for _, name := range guarded {
		require.NoError(t, os.WriteFile(filepath.Join(bin, name), []byte(text), 0o755))
	}
}

// Refused commands never reach the real program, which a printing stub replaces here.
func TestGuard(t *testing.T) {
	requireRoot(t)
	dir := t.TempDir()
	bin, images, elsewhere, actual := dir+"/bin", dir+"/images", dir+"/elsewhere", dir+"/real"
	for _, d := range []string{bin, images, elsewhere, actual} {
		require.NoError(t, os.Mkdir(d, 0o700))
	}
	for _, name := range guarded {
		require.NoError(t, os.WriteFile(filepath.Join(actual, name),
			[]byte("#!/bin/sh\nprintf '%s\\n' \"would run ${0##*/} $*\"\n"), 0o700))
	}
	installGuard(t, bin, images, actual)

	attach := func(dir, name string) string {
		image := filepath.Join(dir, name)
		createSparseFile(t, image, 1<<20)
		dev := attachLoop(t, image)
		t.Cleanup(func() { detachLoop(t, dev, image) })
		return dev
	}
	mine := attach(images, "a")
	other := attach(elsewhere, "b")
	gone := attach(images, "c")
	require.NoError(t, os.Remove(images+"/c"))
	require.NoError(t, os.Symlink(mine, dir+"/link"))
	require.NoError(t, os.WriteFile(images+"/file", nil, 0o600))

	run := func(t *testing.T, words ...string) (string, error) {
		out, err := exec.CommandContext(testContext(t), filepath.Join(bin, words[0]), words[1:]...).Output()
		return strings.TrimSpace(string(out)), err
	}
	const unused = `sysopen(my $f, $ARGV[0], O_RDONLY | O_EXCL) or die "$ARGV[0]: $!\n"`

	allowed := map[string][]string{
		"wipefs":              {"wipefs", "--all", mine},
		"wipefs as a dry run": {"wipefs", "--no-act", mine},
		"sgdisk":              {"sgdisk", "--zap-all", mine},
		"dd of the first MiB": {"dd", "if=/dev/zero", "of=" + mine, "bs=1048576", "count=1", "conv=fsync"},
		"the in-use check":    {"perl", "-MFcntl", "-e", unused, mine},
	}
	for name, words := range allowed {
		t.Run("allows "+name, func(t *testing.T) {
			out, err := run(t, words...)

			require.NoError(t, err)
			require.Equal(t, "would run "+strings.Join(words, " "), out)
		})
	}

	refused := map[string][]string{
		"no arguments":            {"wipefs"},
		"no device":               {"wipefs", "--all"},
		"no option":               {"wipefs", mine},
		"--force":                 {"wipefs", "--all", "--force", mine},
		"short options":           {"wipefs", "-af", mine},
		"an empty name":           {"wipefs", "--all", ""},
		"a foreign device":        {"wipefs", "--all", other},
		"a deleted image":         {"wipefs", "--all", gone},
		"a foreign second device": {"wipefs", "--all", mine, other},
		"a foreign first device":  {"wipefs", "--all", other, mine},
		"a device twice":          {"wipefs", "--all", mine, mine},
		"a symlink":               {"wipefs", "--all", dir + "/link"},
		"a regular file":          {"wipefs", "--all", images + "/file"},
		"the image file":          {"wipefs", "--all", images + "/a"},
		"a virtio disk":           {"wipefs", "--all", "/dev/vda"},
		"a SCSI disk":             {"wipefs", "--all", "/dev/sda"},
		"a character device":      {"wipefs", "--all", "/dev/null"},
		"loop-control":            {"wipefs", "--all", "/dev/loop-control"},
		"two dots in the path":    {"wipefs", "--all", "/dev/../" + mine},
		"a dot in the path":       {"wipefs", "--all", "/dev/./" + filepath.Base(mine)},
		"a relative path":         {"wipefs", "--all", filepath.Base(mine)},
		"a newline in the path":   {"wipefs", "--all", mine + "\n/dev/vda"},

		"sgdisk on a foreign device": {"sgdisk", "--zap-all", other},
		"sgdisk --zap":               {"sgdisk", "--zap", mine},
		"sgdisk -Z":                  {"sgdisk", "-Z", mine},
		"sgdisk with two options":    {"sgdisk", "--zap-all", "--all", mine},

		"perl on a foreign device": {"perl", "-MFcntl", "-e", unused, other},
		"perl on two devices":      {"perl", "-MFcntl", "-e", unused, mine, other},
		"perl with more code":      {"perl", "-MFcntl", "-e", unused + ";", mine},
		"perl without Fcntl":       {"perl", "-e", unused, mine},
		"perl with write access":   {"perl", "-MFcntl", "-e", strings.Replace(unused, "RDONLY", "RDWR", 1), mine},
		"perl without arguments":   {"perl"},

		"umount of the root":       {"umount", "--recursive", "/"},
		"umount of proc":           {"umount", "--recursive", "/proc"},
		"umount of a directory":    {"umount", "--recursive", dir},
		"umount without an option": {"umount", "/"},
		"umount -a":                {"umount", "-a"},
		"umount without arguments": {"umount"},

		"dd to a device":           {"dd", "of=" + mine},
		"dd from a foreign device": {"dd", "if=" + other, "of=/dev/null", "count=1"},
		"dd of zeros":              {"dd", "if=/dev/zero", "of=" + mine},
		"dd to a foreign device":   {"dd", "if=/dev/zero", "of=" + other, "bs=1048576", "count=1", "conv=fsync"},

		"vgremove":   {"vgremove", "--force", "--yes", "metalvg0"},
		"vgchange":   {"vgchange", "--activate", "n", "metalvg0"},
		"mdadm":      {"mdadm", "--stop", mine},
		"sfdisk":     {"sfdisk", "--delete", mine},
		"blkdiscard": {"blkdiscard", mine},
		"dmsetup":    {"dmsetup", "remove_all"},
		"swapoff":    {"swapoff", "-a"},
		"reboot":     {"reboot"},
	}
	for name, words := range refused {
		t.Run("refuses "+name, func(t *testing.T) {
			out, err := run(t, words...)

			var exit *exec.ExitError
			require.ErrorAs(t, err, &exit)
			require.Equal(t, 99, exit.ExitCode(), "the exit status of a refusal")
			require.Empty(t, out)
		})
	}
}
