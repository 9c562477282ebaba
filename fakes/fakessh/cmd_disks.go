package fakessh

import (
	"fmt"
	"strings"
	"syscall"
)

// runLsblk simulates lsblk of util-linux 2.38.1, in the forms that the scripts use.
func runLsblk(inv *invocation) int {
	if inv.argsEqual("--json", "--bytes", "--paths", "--output", "NAME,TYPE,SIZE,TRAN,WWN,SERIAL,MODEL,RO,MOUNTPOINT") {
		_, _ = inv.out.Write(inv.sh.system.LsblkJSON())
		return 0
	}

	args := inv.args
	if len(args) < 4 || args[0] != "--noheadings" || args[1] != "--list" {
		return inv.failUnsupportedArgs()
	}
	args = args[2:]
	paths := args[0] == "--paths"
	if paths {
		args = args[1:]
	}
	if len(args) < 2 || len(args) > 3 || args[0] != "--output" {
		return inv.failUnsupportedArgs()
	}

	device := ""
	if len(args) == 3 {
		device = args[2]
		if inv.sh.machine.BlockDevice(device) == nil {
			return inv.failWithMessage(32, "%s: not a block device", device)
		}
	}

	for _, d := range inv.sh.system.ListDevices(device) {
		switch args[1] {
		case "NAME":
			name := d.Name
			if !paths {
				name = name[strings.LastIndexByte(name, '/')+1:]
			}
			inv.printf("%s\n", name)
		case "TYPE":
			inv.printf("%s\n", d.Type)
		case "MOUNTPOINT":
			inv.printf("%s\n", d.Mount)
		default:
			return inv.failUnsupportedArgs()
		}
	}
	return 0
}

// runBlkid simulates the low-level probe of blkid (util-linux 2.38.1) for TYPE and PTTYPE, or for
// LABEL. It prints only the value, or exits with status 2 if there is none.
func runBlkid(inv *invocation) int {
	if len(inv.args) < 6 || !inv.argsStartWith("--probe", "--output", "value", "--match-tag") {
		return inv.failUnsupportedArgs()
	}

	last := len(inv.args) - 1
	d := inv.sh.machine.BlockDevice(inv.args[last])
	if d == nil {
		return inv.failWithMessage(2, "error: %s: No such file or directory", inv.args[last])
	}

	value := d.Signature
	switch strings.Join(inv.args[4:last], " ") {
	case "TYPE --match-tag PTTYPE":
	case "LABEL":
		value = d.Label
	default:
		return inv.failUnsupportedArgs()
	}

	if value == "" || d.Unreadable {
		return 2
	}
	inv.printf("%s\n", value)
	return 0
}

// runBlockdev simulates `blockdev --getss --getsize64 DEVICE`.
func runBlockdev(inv *invocation) int {
	if len(inv.args) != 3 || !inv.argsStartWith("--getss", "--getsize64") {
		return inv.failUnsupportedArgs()
	}

	d := inv.sh.machine.BlockDevice(inv.args[2])
	if d == nil {
		return inv.failWithMessage(1, "cannot open %s: No such file or directory", inv.args[2])
	}
	inv.printf("512\n%d\n", d.Size)
	return 0
}

// runFindmnt simulates `findmnt -no UUID,SOURCE DIRECTORY`. The root of a live system is an
// overlay, which has no UUID.
func runFindmnt(inv *invocation) int {
	if len(inv.args) != 3 || !inv.argsStartWith("-no", "UUID,SOURCE") {
		return inv.failUnsupportedArgs()
	}

	for _, d := range inv.sh.system.ListDevices("") {
		if d.Mount == inv.args[2] {
			inv.printf("%s %s\n", d.UUID, d.Name)
			return 0
		}
	}

	if inv.args[2] != "/" {
		return 1
	}
	inv.printf("     LiveOS_rootfs\n")
	return 0
}

// runDd reads one sector of a device to /dev/null, or prints or zeroes its first MiB.
func runDd(inv *invocation) int {
	if len(inv.args) < 4 || len(inv.args) > 6 || !strings.HasPrefix(inv.args[0], "if=/dev/") {
		return inv.failUnsupportedArgs()
	}

	name := strings.TrimPrefix(inv.args[0], "if=")
	if name == "/dev/zero" {
		inv.sh.system.ZeroStart(strings.TrimPrefix(inv.args[1], "of="))
		return 0
	}
	d := inv.sh.machine.BlockDevice(name)
	if d == nil || d.Unreadable {
		return inv.failWithMessage(1, "error reading '%s': Input/output error", name)
	}

	switch inv.args[1] {
	case "of=/dev/null":
	case "bs=1048576":
		start := make([]byte, 1<<20)
		if d.HasRawData {
			start[0] = 1
		}
		_, _ = inv.out.Write(start)
	default:
		return inv.failUnsupportedArgs()
	}
	return 0
}

// runPvs simulates `pvs --noheadings --options vg_name,pv_in_use DEVICE` (LVM 2.03.16).
func runPvs(inv *invocation) int {
	if len(inv.args) != 4 || !inv.argsStartWith("--noheadings", "--options", "vg_name,pv_in_use") {
		return inv.failUnsupportedArgs()
	}

	group, known := inv.sh.system.VolumeGroup(inv.args[3])
	switch {
	case !known:
		return inv.failWithError(5, fmt.Errorf("  Failed to find physical volume %q.", inv.args[3]))
	case group == "":
		inv.printf("           \n")
	default:
		inv.printf("  %s   used\n", group)
	}
	return 0
}

// runWipefs simulates `wipefs --all DEVICE` and `wipefs --no-act DEVICE` (util-linux 2.38.1).
func runWipefs(inv *invocation) int {
	if len(inv.args) == 3 && inv.argsStartWith("--all", "--force") {
		if err := inv.sh.system.ForceWipefs(inv.args[2]); err != nil {
			return inv.failWithError(1, err)
		}
		return 0
	}

	if len(inv.args) != 2 || strings.HasPrefix(inv.args[1], "-") {
		return inv.failUnsupportedArgs()
	}

	device := inv.args[1]
	switch inv.args[0] {
	case "--all":
		signature := inv.sh.system.ProbeSignature(device)
		if err := inv.sh.system.Wipefs(device); err != nil {
			return inv.failWithError(1, err)
		}
		if signature != "" {
			at, magic := signatureMagic(signature)
			inv.printf("%s: %d bytes were erased at offset 0x%08x (%s): % x\n",
				device, len(magic), at, signature, magic)
		}
		return 0
	case "--no-act":
		if inv.sh.machine.BlockDevice(device) == nil {
			return inv.failWithMessage(1, "error: %s: probing initialization failed: No such file or directory", device)
		}
		if signature := inv.sh.system.ProbeSignature(device); signature != "" {
			at, _ := signatureMagic(signature)
			name := device[strings.LastIndexByte(device, '/')+1:]
			inv.printf("%-*s %-6s %-*s UUID LABEL\n", len(name), "DEVICE", "OFFSET", len(signature), "TYPE")
			inv.printf("%-*s %-6s %s\n", len("DEVICE"), name, fmt.Sprintf("%#x", at), signature)
		}
		return 0
	}
	return inv.failUnsupportedArgs()
}

// signatureMagic returns the offset and the bytes of a signature. For an unknown signature, the
// bytes are its name.
func signatureMagic(signature string) (offset int, magic []byte) {
	switch signature {
	case "gpt":
		return 0x200, []byte("EFI PART")
	case "dos":
		return 0x1fe, []byte{0x55, 0xaa}
	case "xfs":
		return 0, []byte("XFSB")
	case "ext4":
		return 0x438, []byte{0x53, 0xef}
	case "vfat":
		return 0x52, []byte("FAT32   ")
	case "LVM2_member":
		return 0x218, []byte("LVM2 001")
	case "linux_raid_member":
		return 0x1000, []byte{0xfc, 0x4e, 0x2b, 0xa9}
	}
	return 0, []byte(signature)
}

// runSgdisk simulates `sgdisk --zap-all DEVICE` (gdisk 1.0.9).
func runSgdisk(inv *invocation) int {
	if len(inv.args) != 2 || inv.args[0] != "--zap-all" || strings.HasPrefix(inv.args[1], "-") {
		return inv.failUnsupportedArgs()
	}

	fresh := inv.sh.system.ProbeSignature(inv.args[1]) != "gpt"
	if err := inv.sh.system.ZapPartitionTable(inv.args[1]); err != nil {
		return inv.failWithError(2, err)
	}
	if fresh {
		inv.printf("Creating new GPT entries in memory.\n")
	}
	inv.printf("GPT data structures destroyed! You may now partition the disk using fdisk or\nother utilities.\n")
	return 0
}

// openExclusive is the scripts' program that checks whether a device is in use.
const openExclusive = `sysopen(my $f, $ARGV[0], O_RDONLY | O_EXCL) or die "$ARGV[0]: $!\n"`

// runPerl simulates perl 5.36, but only for the program openExclusive. Like die, perl exits with
// the number of the error.
func runPerl(inv *invocation) int {
	if len(inv.args) != 4 || !inv.argsStartWith("-MFcntl", "-e", openExclusive) {
		return inv.failUnsupportedArgs()
	}

	device := inv.args[3]
	err := inv.sh.system.TryOpenExclusive(device)
	if err == nil {
		return 0
	}

	_, _ = fmt.Fprintf(inv.err, "%s: %v\n", device, err)
	if inv.sh.machine.BlockDevice(device) == nil {
		return int(syscall.ENOENT)
	}
	return int(syscall.EBUSY)
}

// runUmount simulates `umount --recursive DIRECTORY`.
func runUmount(inv *invocation) int {
	if len(inv.args) != 2 || inv.args[0] != "--recursive" || strings.HasPrefix(inv.args[1], "-") {
		return inv.failUnsupportedArgs()
	}
	if err := inv.sh.system.Unmount(inv.args[1]); err != nil {
		return inv.failWithError(32, err)
	}
	return 0
}

// runMount simulates `mount -t TYPE -o OPTIONS SOURCE DIRECTORY`.
func runMount(inv *invocation) int {
	if len(inv.args) != 6 || inv.args[0] != "-t" || inv.args[2] != "-o" {
		return inv.failUnsupportedArgs()
	}
	if err := inv.sh.system.Mount(inv.args[4], inv.args[5], inv.args[1], inv.args[3]); err != nil {
		return inv.failWithError(32, err)
	}
	return 0
}

// runVgchange simulates `vgchange --activate n|y GROUP`.
func runVgchange(inv *invocation) int {
	if len(inv.args) == 3 && inv.argsStartWith("--activate", "y") {
		inv.sh.system.ActivateVolumeGroup(inv.args[2])
		return 0
	}
	if len(inv.args) != 3 || !inv.argsStartWith("--activate", "n") || strings.HasPrefix(inv.args[2], "-") {
		return inv.failUnsupportedArgs()
	}

	if err := inv.sh.system.DeactivateVolumeGroup(inv.args[2]); err != nil {
		return inv.failWithError(5, err)
	}
	inv.printf("  0 logical volume(s) in volume group \"%s\" now active\n", inv.args[2])
	return 0
}

// runVgremove simulates `vgremove --force --yes GROUP`. Like the real command, it fails if volumes
// are in use.
func runVgremove(inv *invocation) int {
	if len(inv.args) != 3 || !inv.argsStartWith("--force", "--yes") || strings.HasPrefix(inv.args[2], "-") {
		return inv.failUnsupportedArgs()
	}
	if err := inv.sh.system.RemoveVolumeGroup(inv.args[2]); err != nil {
		return inv.failWithError(5, err)
	}
	inv.printf("  Volume group \"%s\" successfully removed\n", inv.args[2])
	return 0
}

// runMdadm simulates `mdadm --stop ARRAY` and `mdadm --examine --export DEVICE`.
func runMdadm(inv *invocation) int {
	if len(inv.args) == 3 && inv.argsStartWith("--examine", "--export") {
		d := inv.sh.machine.BlockDevice(inv.args[2])
		if d == nil || d.Signature != "linux_raid_member" {
			return inv.failWithMessage(1, "No md superblock detected on %s.", inv.args[2])
		}
		inv.printf("MD_DEVICES=2\n")
		if d.Owner != "" {
			inv.printf("MD_NAME=%s\n", d.Owner)
		}
		return 0
	}

	if len(inv.args) != 2 || inv.args[0] != "--stop" || strings.HasPrefix(inv.args[1], "-") {
		return inv.failUnsupportedArgs()
	}
	if err := inv.sh.system.StopRAIDArray(inv.args[1]); err != nil {
		return inv.failWithError(1, err)
	}
	_, _ = fmt.Fprintf(inv.err, "%s: stopped %s\n", inv.name, inv.args[1])
	return 0
}

// runCryptsetup simulates `cryptsetup close NAME`.
func runCryptsetup(inv *invocation) int {
	if len(inv.args) != 2 || inv.args[0] != "close" || strings.HasPrefix(inv.args[1], "-") {
		return inv.failUnsupportedArgs()
	}
	if err := inv.sh.system.CloseLUKSDevice(inv.args[1]); err != nil {
		return inv.failWithError(5, err)
	}
	return 0
}

// runEject simulates `eject DEVICE`.
func runEject(inv *invocation) int {
	if len(inv.args) != 1 || strings.HasPrefix(inv.args[0], "-") {
		return inv.failUnsupportedArgs()
	}
	if err := inv.sh.system.Eject(inv.args[0]); err != nil {
		return inv.failWithError(1, err)
	}
	return 0
}

// runLvs lists the logical volumes with their tags.
func runLvs(inv *invocation) int {
	if !inv.argsEqual("--noheadings", "--separator", " ", "--options", "lv_dm_path,lv_tags") {
		return inv.failUnsupportedArgs()
	}
	inv.printf("%s", inv.sh.system.FormatLVSOutput())
	return 0
}
