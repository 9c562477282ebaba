package fakessh

import (
	"fmt"
	"io"
	"strings"
	"syscall"
)

// runLsblk simulates lsblk of util-linux 2.38.1, in the forms that the scripts use.
func runLsblk(c *invocation) int {
	if c.argsEqual("--json", "--bytes", "--paths", "--output", "NAME,TYPE,SIZE,TRAN,WWN,SERIAL,MODEL,RO,MOUNTPOINT") {
		_, _ = c.out.Write(c.sh.system.LsblkJSON())
		return 0
	}
	args := c.args
	if len(args) < 4 || args[0] != "--noheadings" || args[1] != "--list" {
		return c.failUnsupportedArgs()
	}
	args = args[2:]
	paths := args[0] == "--paths"
	if paths {
		args = args[1:]
	}
	if len(args) < 2 || len(args) > 3 || args[0] != "--output" {
		return c.failUnsupportedArgs()
	}
	device := ""
	if len(args) == 3 {
		device = args[2]
		if c.sh.m.BlockDevice(device) == nil {
			return c.failWithMessage(32, "%s: not a block device", device)
		}
	}
	for _, d := range c.sh.system.ListDevices(device) {
		switch args[1] {
		case "NAME":
			name := d.Name
			if !paths {
				name = name[strings.LastIndexByte(name, '/')+1:]
			}
			c.printf("%s\n", name)
		case "TYPE":
			c.printf("%s\n", d.Type)
		case "MOUNTPOINT":
			c.printf("%s\n", d.Mount)
		default:
			return c.failUnsupportedArgs()
		}
	}
	return 0
}

// runBlkid simulates the low-level probe of blkid (util-linux 2.38.1) for TYPE and PTTYPE, or for
// LABEL. It prints only the value, or exits with status 2 if there is none.
func runBlkid(c *invocation) int {
	if len(c.args) < 6 || !c.argsStartWith("--probe", "--output", "value", "--match-tag") {
		return c.failUnsupportedArgs()
	}
	last := len(c.args) - 1
	d := c.sh.m.BlockDevice(c.args[last])
	if d == nil {
		return c.failWithMessage(2, "error: %s: No such file or directory", c.args[last])
	}
	value := d.Signature
	switch strings.Join(c.args[4:last], " ") {
	case "TYPE --match-tag PTTYPE":
	case "LABEL":
		value = d.Label
	default:
		return c.failUnsupportedArgs()
	}
	if value == "" || d.Unreadable {
		return 2
	}
	c.printf("%s\n", value)
	return 0
}

// runBlockdev simulates `blockdev --getss --getsize64 DEVICE`.
func runBlockdev(c *invocation) int {
	if len(c.args) != 3 || !c.argsStartWith("--getss", "--getsize64") {
		return c.failUnsupportedArgs()
	}
	d := c.sh.m.BlockDevice(c.args[2])
	if d == nil {
		return c.failWithMessage(1, "cannot open %s: No such file or directory", c.args[2])
	}
	c.printf("512\n%d\n", d.Size)
	return 0
}

// runFindmnt simulates `findmnt -no UUID,SOURCE DIRECTORY`. The root of a live system is an
// overlay, which has no UUID.
func runFindmnt(c *invocation) int {
	if len(c.args) != 3 || !c.argsStartWith("-no", "UUID,SOURCE") {
		return c.failUnsupportedArgs()
	}
	for _, d := range c.sh.system.ListDevices("") {
		if d.Mount == c.args[2] {
			c.printf("%s %s\n", d.UUID, d.Name)
			return 0
		}
	}
	if c.args[2] != "/" {
		return 1
	}
	c.printf("     LiveOS_rootfs\n")
	return 0
}

// runDd reads one sector of a device, to /dev/null.
func runDd(c *invocation) int {
	if len(c.args) < 5 || len(c.args) > 6 || !strings.HasPrefix(c.args[0], "if=/dev/") || c.args[1] != "of=/dev/null" {
		return c.failUnsupportedArgs()
	}
	name := strings.TrimPrefix(c.args[0], "if=")
	if d := c.sh.m.BlockDevice(name); d == nil || d.Unreadable {
		return c.failWithMessage(1, "error reading '%s': Input/output error", name)
	}
	return 0
}

// runPvs simulates `pvs --noheadings --options vg_name,pv_in_use DEVICE` (LVM 2.03.16).
func runPvs(c *invocation) int {
	if len(c.args) != 4 || !c.argsStartWith("--noheadings", "--options", "vg_name,pv_in_use") {
		return c.failUnsupportedArgs()
	}
	group, known := c.sh.system.VolumeGroup(c.args[3])
	switch {
	case !known:
		return c.failWithError(5, fmt.Errorf("  Failed to find physical volume %q.", c.args[3]))
	case group == "":
		c.printf("           \n")
	default:
		c.printf("  %s   used\n", group)
	}
	return 0
}

func (inv *invocation) argsStartWith(args ...string) bool {
	if len(inv.args) < len(args) {
		return false
	}
	for i, arg := range args {
		if inv.args[i] != arg {
			return false
		}
	}
	return true
}

// failWithError writes the error of a machine's operation, which has the text of the real command,
// and returns status.
func (inv *invocation) failWithError(status int, err error) int {
	_, _ = inv.err.Write([]byte(err.Error() + "\n"))
	return status
}

// runWipefs simulates `wipefs --all DEVICE` and `wipefs --no-act DEVICE` (util-linux 2.38.1).
func runWipefs(c *invocation) int {
	if len(c.args) == 3 && c.argsStartWith("--all", "--force") {
		if err := c.sh.system.ForceWipefs(c.args[2]); err != nil {
			return c.failWithError(1, err)
		}
		return 0
	}
	if len(c.args) != 2 || strings.HasPrefix(c.args[1], "-") {
		return c.failUnsupportedArgs()
	}
	device := c.args[1]
	switch c.args[0] {
	case "--all":
		signature := c.sh.system.ProbeSignature(device)
		if err := c.sh.system.Wipefs(device); err != nil {
			return c.failWithError(1, err)
		}
		if signature != "" {
			at, magic := signatureMagic(signature)
			c.printf("%s: %d bytes were erased at offset 0x%08x (%s): % x\n", device, len(magic), at, signature, magic)
		}
		return 0
	case "--no-act":
		if c.sh.m.BlockDevice(device) == nil {
			return c.failWithMessage(1, "error: %s: probing initialization failed: No such file or directory", device)
		}
		if signature := c.sh.system.ProbeSignature(device); signature != "" {
			at, _ := signatureMagic(signature)
			name := device[strings.LastIndexByte(device, '/')+1:]
			c.printf("%-*s %-6s %-*s UUID LABEL\n", len(name), "DEVICE", "OFFSET", len(signature), "TYPE")
			c.printf("%-*s %-6s %s\n", len("DEVICE"), name, fmt.Sprintf("%#x", at), signature)
		}
		return 0
	}
	return c.failUnsupportedArgs()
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
func runSgdisk(c *invocation) int {
	if len(c.args) != 2 || c.args[0] != "--zap-all" || strings.HasPrefix(c.args[1], "-") {
		return c.failUnsupportedArgs()
	}
	fresh := c.sh.system.ProbeSignature(c.args[1]) != "gpt"
	if err := c.sh.system.ZapPartitionTable(c.args[1]); err != nil {
		return c.failWithError(2, err)
	}
	if fresh {
		c.printf("Creating new GPT entries in memory.\n")
	}
	c.printf("GPT data structures destroyed! You may now partition the disk using fdisk or\nother utilities.\n")
	return 0
}

// openExclusive is the scripts' program that checks whether a device is in use.
const openExclusive = `sysopen(my $f, $ARGV[0], O_RDONLY | O_EXCL) or die "$ARGV[0]: $!\n"`

// runPerl simulates perl 5.36, but only for the program openExclusive. Like die, perl exits with
// the number of the error.
func runPerl(c *invocation) int {
	if len(c.args) != 4 || !c.argsStartWith("-MFcntl", "-e", openExclusive) {
		return c.failUnsupportedArgs()
	}
	device := c.args[3]
	err := c.sh.system.TryOpenExclusive(device)
	if err == nil {
		return 0
	}
	_, _ = fmt.Fprintf(c.err, "%s: %v\n", device, err)
	if c.sh.m.BlockDevice(device) == nil {
		return int(syscall.ENOENT)
	}
	return int(syscall.EBUSY)
}

// runUmount simulates `umount --recursive DIRECTORY`.
func runUmount(c *invocation) int {
	if len(c.args) != 2 || c.args[0] != "--recursive" || strings.HasPrefix(c.args[1], "-") {
		return c.failUnsupportedArgs()
	}
	if err := c.sh.system.Unmount(c.args[1]); err != nil {
		return c.failWithError(32, err)
	}
	return 0
}

// runMount simulates `mount -t TYPE -o OPTIONS SOURCE DIRECTORY`.
func runMount(c *invocation) int {
	if len(c.args) != 6 || c.args[0] != "-t" || c.args[2] != "-o" {
		return c.failUnsupportedArgs()
	}
	if err := c.sh.system.Mount(c.args[4], c.args[5], c.args[1], c.args[3]); err != nil {
		return c.failWithError(32, err)
	}
	return 0
}

// runVgchange simulates `vgchange --activate n|y GROUP`.
func runVgchange(c *invocation) int {
	if len(c.args) == 3 && c.argsStartWith("--activate", "y") {
		c.sh.system.ActivateVolumeGroup(c.args[2])
		return 0
	}
	if len(c.args) != 3 || !c.argsStartWith("--activate", "n") || strings.HasPrefix(c.args[2], "-") {
		return c.failUnsupportedArgs()
	}
	if err := c.sh.system.DeactivateVolumeGroup(c.args[2]); err != nil {
		return c.failWithError(5, err)
	}
	c.printf("  0 logical volume(s) in volume group \"%s\" now active\n", c.args[2])
	return 0
}

// runVgremove simulates `vgremove --force --yes GROUP`. Like the real command, it fails if volumes
// are in use.
func runVgremove(c *invocation) int {
	if len(c.args) != 3 || !c.argsStartWith("--force", "--yes") || strings.HasPrefix(c.args[2], "-") {
		return c.failUnsupportedArgs()
	}
	if err := c.sh.system.RemoveVolumeGroup(c.args[2]); err != nil {
		return c.failWithError(5, err)
	}
	c.printf("  Volume group \"%s\" successfully removed\n", c.args[2])
	return 0
}

// runMdadm simulates `mdadm --stop ARRAY` and `mdadm --examine --export DEVICE`.
func runMdadm(c *invocation) int {
	if len(c.args) == 3 && c.argsStartWith("--examine", "--export") {
		d := c.sh.m.BlockDevice(c.args[2])
		if d == nil || d.Signature != "linux_raid_member" {
			return c.failWithMessage(1, "No md superblock detected on %s.", c.args[2])
		}
		c.printf("MD_DEVICES=2\n")
		if d.Owner != "" {
			c.printf("MD_NAME=%s\n", d.Owner)
		}
		return 0
	}
	if len(c.args) != 2 || c.args[0] != "--stop" || strings.HasPrefix(c.args[1], "-") {
		return c.failUnsupportedArgs()
	}
	if err := c.sh.system.StopRAIDArray(c.args[1]); err != nil {
		return c.failWithError(1, err)
	}
	return c.failWithMessage(0, "stopped %s", c.args[1])
}

// runCryptsetup simulates `cryptsetup close NAME`.
func runCryptsetup(c *invocation) int {
	if len(c.args) != 2 || c.args[0] != "close" || strings.HasPrefix(c.args[1], "-") {
		return c.failUnsupportedArgs()
	}
	if err := c.sh.system.CloseLUKSDevice(c.args[1]); err != nil {
		return c.failWithError(5, err)
	}
	return 0
}

// runEject simulates `eject DEVICE`.
func runEject(c *invocation) int {
	if len(c.args) != 1 || strings.HasPrefix(c.args[0], "-") {
		return c.failUnsupportedArgs()
	}
	if err := c.sh.system.Eject(c.args[0]); err != nil {
		return c.failWithError(1, err)
	}
	return 0
}

// runCeph simulates the Ceph administration command.
func runCeph(c *invocation) int {
	if len(c.args) == 0 {
		return c.failUnsupportedArgs()
	}
	out, errs, status := c.sh.s.cfg.Cluster.RunCeph(c.args...)
	c.printf("%s", out)
	_, _ = io.WriteString(c.err, errs)
	return status
}

// runLvs lists the logical volumes with their tags.
func runLvs(c *invocation) int {
	if !c.argsEqual("--noheadings", "--separator", " ", "--options", "lv_dm_path,lv_tags") {
		return c.failUnsupportedArgs()
	}
	c.printf("%s", c.sh.system.FormatLVSOutput())
	return 0
}

// runWicked simulates `wicked ifreload INTERFACE`. The machine has no interfaces.
func runWicked(c *invocation) int {
	if len(c.args) != 2 || c.args[0] != "ifreload" {
		return c.failUnsupportedArgs()
	}
	return 0
}

// runSystemctl simulates `systemctl disable|enable --now UNIT`, `systemctl daemon-reload`, and the
// check whether Ceph is active.
func runSystemctl(c *invocation) int {
	if c.argsEqual("is-active", "--quiet", "ceph-*@*.service") {
		if c.sh.system.RunsCeph() {
			return 0
		}
		return 3
	}
	if c.argsEqual("reboot") {
		c.sh.system.CheckShutdownCommand("is rebooted")
		c.sh.m.Reboot()
		return 0
	}
	if c.argsEqual("poweroff") {
		c.sh.system.CheckShutdownCommand("is shut down")
		c.sh.m.PowerOff()
		return 0
	}
	if c.argsEqual("is-system-running") {
		fmt.Fprintln(c.out, "running")
		return 0
	}
	if len(c.args) == 3 && c.argsStartWith("is-active", "--quiet") {
		if c.sh.m.ServiceEnabled(c.args[2]) {
			return 0
		}
		return 3
	}
	if len(c.args) == 2 && c.argsStartWith("enable") { // a machine has one state for enabled and running
		c.sh.m.SetServiceEnabled(c.args[1], true)
		return 0
	}
	if c.argsEqual("daemon-reload") || c.argsStartWith("restart") || c.argsStartWith("stop") ||
		c.argsStartWith("start") || c.argsStartWith("is-enabled", "--quiet") {
		return 0 // other units are not simulated
	}
	if len(c.args) != 3 || c.args[0] != "disable" && c.args[0] != "enable" || c.args[1] != "--now" ||
		strings.HasPrefix(c.args[2], "-") {
		return c.failUnsupportedArgs()
	}
	enable := c.args[0] == "enable"
	if !enable {
		c.sh.system.CheckServiceStopCommand(c.args[2])
	}
	c.sh.m.SetServiceEnabled(c.args[2], enable)
	return 0
}
