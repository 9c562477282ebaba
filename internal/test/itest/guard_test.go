package itest_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// guard stands, under the name of each program that erases, in front of the real one on the PATH of
// a node that is played on this machine. It lets pass what the wipe's script may say, on one loop
// device that is backed by a file of the test's, and nothing else: what it does not know, it
// refuses. The kernel is asked by the number of the device, not by its name. Its requests and
// refusals are logged next to the images.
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

// guarded are the programs that a wipe may call and that change something. All but the first four
// are refused whatever they are told: neither volume groups nor arrays exist here.
var guarded = []string{
	"wipefs", "sgdisk", "umount", "perl", "vgchange", "vgremove", "mdadm", "sfdisk", "fdisk", "parted", "blkdiscard",
	"dd", "shred", "dmsetup", "swapoff", "reboot",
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
		dev := attachLoop(t, image, false)
		t.Cleanup(func() { detachLoop(t, dev, image) })
		return dev
	}
	mine, other, gone := attach(images, "a"), attach(elsewhere, "b"), attach(images, "c")
	require.NoError(t, os.Remove(images+"/c"))
	require.NoError(t, os.Symlink(mine, dir+"/link"))
	require.NoError(t, os.WriteFile(images+"/file", nil, 0o600))

	ask := func(words ...string) (string, error) {
		out, err := exec.CommandContext(testContext(t), filepath.Join(bin, words[0]), words[1:]...).Output()
		return strings.TrimSpace(string(out)), err
	}
	const unused = `sysopen(my $f, $ARGV[0], O_RDONLY | O_EXCL) or die "$ARGV[0]: $!\n"`
	for _, words := range [][]string{
		{"wipefs", "--all", mine}, {"wipefs", "--no-act", mine}, {"sgdisk", "--zap-all", mine},
		{"perl", "-MFcntl", "-e", unused, mine},
	} {
		out, err := ask(words...)
		require.NoError(t, err, words)
		require.Equal(t, "would run "+strings.Join(words, " "), out)
	}
	for _, words := range [][]string{
		{"wipefs"}, {"wipefs", "--all"}, {"wipefs", mine}, {"wipefs", "--all", "--force", mine},
		{"wipefs", "-af", mine}, {"wipefs", "--all", ""},
		{"wipefs", "--all", other}, {"wipefs", "--all", gone}, {"wipefs", "--all", mine, other},
		{"wipefs", "--all", other, mine},
		{"wipefs", "--all", mine, mine}, {"wipefs", "--all", dir + "/link"}, {"wipefs", "--all", images + "/file"},
		{"wipefs", "--all", images + "/a"},
		{"wipefs", "--all", "/dev/vda"}, {"wipefs", "--all", "/dev/sda"}, {"wipefs", "--all", "/dev/null"},
		{"wipefs", "--all", "/dev/loop-control"},
		{"wipefs", "--all", "/dev/../" + mine}, {"wipefs", "--all", "/dev/./" + filepath.Base(mine)},
		{"wipefs", "--all", filepath.Base(mine)}, {"wipefs", "--all", mine + "\n/dev/vda"},
		{"sgdisk", "--zap-all", other}, {"sgdisk", "--zap", mine}, {"sgdisk", "-Z", mine},
		{"sgdisk", "--zap-all", "--all", mine},
		{"vgremove", "--force", "--yes", "metalvg0"}, {"vgchange", "--activate", "n", "metalvg0"},
		{"mdadm", "--stop", mine},
		{"perl", "-MFcntl", "-e", unused, other}, {"perl", "-MFcntl", "-e", unused, mine, other},
		{"perl", "-MFcntl", "-e", unused + ";", mine},
		{"perl", "-e", unused, mine}, {"perl", "-MFcntl", "-e", strings.Replace(unused, "RDONLY", "RDWR", 1), mine},
		{"perl"},
		{"umount", "--recursive", "/"}, {"umount", "--recursive", "/proc"}, {"umount", "--recursive", dir},
		{"umount", "/"}, {"umount", "-a"}, {"umount"},
		{"sfdisk", "--delete", mine}, {"blkdiscard", mine}, {"dd", "of=" + mine}, {"dd", "if=" + other, "of=/dev/null",
			"count=1"}, {"dd", "if=/dev/zero", "of=" + mine}, {"dmsetup", "remove_all"}, {"swapoff", "-a"}, {"reboot"},
	} {
		out, err := ask(words...)
		var exit *exec.ExitError
		require.ErrorAs(t, err, &exit, "%q", words)
		require.Equal(t, 99, exit.ExitCode(), "%q", words)
		require.Empty(t, out, "%q", words)
	}
}
