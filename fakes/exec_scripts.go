package fakes

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/userscript"
	"github.com/ncnkit/lifecycle/ncn"
)

// exitError is the nonzero exit status of a simulated script.
type exitError struct{ status int }

func (e *exitError) Error() string { return "exit status " + strconv.Itoa(e.status) }

// errorFromStatus returns nil for the exit status 0.
func errorFromStatus(status int) error {
	if status == 0 {
		return nil
	}
	return &exitError{status}
}

// isWriteCommand reports whether the command of that name changes anything.
func isWriteCommand(name string) bool {
	switch name {
	case "ncn.inspect", "ncn.disks", "ncn.wipe-status", "ncn.backup", "ncn.checksums", "csm.docs-status",
		"csm.validate", "ncn.ceph-status", "ncn.ceph-key", "ncn.ceph-groups", "ncn.ceph-starts",
		"ncn.ceph-osds", "ncn.ceph-empty", "ncn.osds", "csm.http-status", "csm.has-resource", "csm.admin-conf",
		"csm.public-keys", "ncn.reboot-required", "csm.iscsi-target", "csm.iscsi-status", "csm.ceph-images",
		"kubeadm.settings", "kubeadm.state", "kubeadm.probe", "ncn.pod-files", "ncn.mounts",
		"ncn.changed-files", "csm.features", "csm.cmdline", "csm.docs-fetch", "ncn.ceph-images",
		"ncn.rescue-list", "ncn.rescue",
		"ncn.inhibitors", "ncn.volumes", "ncn.unsaved", "kubeadm.manifests", "kubeadm.render", scontrolShow, squeueJobs:
		return false
	}
	return true
}

// simulateScript simulates the script of that name. The caller holds the lock.
func (c *Cluster) simulateScript(
	m *Machine, call *Call, cmd lifecycle.Command, stdin io.Reader, stdout, stderr io.Writer,
) error {
	switch cmd.Name {
	// Inspection and wipes.
	case "ncn.inspect":
		m.printIdentityAndState(strings.Join(cmd.Args, ""), stdout)
	case "ncn.disks":
		_, _ = stdout.Write(m.devices.CachedDiskReport())
	case "ncn.wipe-start":
		return m.startWipe(call, cmd.Args, stdin, stdout)
	case "ncn.wipe-fence":
		m.raiseWipeEpoch(cmd.Args[0], cmd.Args[1])
	case "ncn.wipe-status":
		m.printWipeStatus(cmd.Args[0], stdout)

		// Files, volumes and services.
	case "ncn.backup":
		return m.writeBackupArchive(cmd.Args[1:], stdout, stderr)
	case "ncn.rescue-list":
		m.printRescueFiles(cmd.Args[1:], stdout)
	case "ncn.rescue":
		input, _ := io.ReadAll(stdin)
		return m.writeRescueArchive(input, stdout)
	case "ncn.restore":
		return m.restoreArchive(stdin, stderr)
	case "ncn.checksums":
		m.printChecksums(cmd.Args[1:], stdout)
	case "ncn.changed-files":
		m.printChangedFiles(cmd.Args[0], cmd.Args[2:], stdout)
	case "ncn.pod-files":
		m.printPodFiles(cmd.Args[0], cmd.Args[2:], stdout)
	case "ncn.mounts":
		m.printMounts(stdout)
	case "ncn.volumes":
		m.printVolumes(cmd.Args[1:], stdout)
	case "ncn.unsaved":
		m.printUnsavedFiles(cmd.Args[1:], stdout)
	case "ncn.services":
		return m.runServicesScript(cmd.Args, stdout, stderr)
	case "ncn.service-states":
		m.printServiceStates(strings.Fields(cmd.Args[0]), stdout)
	case "ncn.inhibitors":
		m.printInhibitors(stdout)
	case "ncn.file-users":
		m.printFileUsers(cmd.Args[1:], stdout)
	case "ncn.mount":
		return m.runMountScript(cmd.Args, stderr)
	case "ncn.mark-files":
		m.putFile(filesMark, strings.Join(cmd.Args, " ")+"\n", 0o644)

		// CSM's packages, health checks and masters.
	case "csm.docs":
		return m.installDocsPackage(cmd.Args, stdin, stdout, stderr)
	case "csm.docs-status":
		m.printDocsStatus(cmd.Args, stdout)
	case "csm.validate":
		return m.runValidateScript(cmd.Args, stdin, stdout, stderr)
	case "csm.promote":
		return m.promoteFirstMaster(stderr)
	case "csm.renew-join":
		return m.renewJoinCommand(stdout, stderr)
	case "csm.cmdline":
		fmt.Fprintln(stdout, m.cmdline)
	case "csm.api-audiences":
		m.addAPIAudiences()

		// Stopping etcd or the machine.
	case "ncn.etcd-stop":
		m.checkServiceMayStop(call.ctx, etcdUnit)
		m.setServiceEnabled(etcdUnit, false)
	case "ncn.etcd-restart":
		return m.restartEtcdWithoutData(cmd.Args, stderr)
	case "ncn.reboot", "ncn.poweroff":
		return m.runShutdownScript(call, cmd.Args, stderr)
	case "ncn.reboot-required":
		if m.files["/run/reboot-required"] == nil {
			return &exitError{1}
		}

	// Other parts of CSM.
	case "csm.reload-network": // has no simulated effect
	case "csm.release-script":
		return m.runCSMScript(cmd.Args[1:], stderr)
	case "csm.http-status", "csm.has-resource", "csm.api-restart", "csm.s3-balancer", "csm.admin-conf",
		"csm.admin-conf-install", "csm.public-keys", "csm.spire-join":
		return m.runServiceScript(cmd.Name, cmd.Args, stdin, stdout, stderr)
	case "csm.features", "csm.worker-prechecks", "csm.image-cleanup", "csm.docs-fetch", "ncn.ceph-pull":
		return m.runFeatureScript(cmd.Name, cmd.Args, stdout, stderr)
	case "csm.iscsi-target", "csm.iscsi-status", "csm.iscsi-change":
		m.runISCSIScript(cmd.Name, cmd.Args, stdout)

	// Ceph.
	case "ncn.ceph-status", "ncn.ceph-noout", "ncn.ceph-key", "ncn.ceph-return", "csm.ceph-monitoring",
		"csm.ceph-images", "ncn.ceph-osds", "ncn.ceph-empty", "ncn.ceph-osd", "ncn.ceph-images",
		"ncn.ceph-archive", "ncn.ceph-groups", "ncn.ceph-starts":
		return errorFromStatus(c.ceph.RunScript(cmd.Name, cmd.Args, stdout, stderr))
	case "ncn.osds":
		_, _ = io.WriteString(stdout, m.devices.FormatLVSOutput())
	case "ncn.osds-remove-files":
		m.removeOSDFiles(cmd.Args[0], cmd.Args[1:])
	case "ncn.ceph-service":
		enable := cmd.Args[0] == "enable"
		if !enable {
			m.checkServiceMayStop(call.ctx, cephTarget)
		}
		m.setServiceEnabled(cephTarget, enable)
	case "ncn.authorize":
		m.addAuthorizedKey(cmd.Args[0])

	// Slurm.
	case squeueJobs:
		return errorFromStatus(c.compute.RunSqueue(cmd.Args[0], stdout, stderr))
	case scontrolShow, scontrolUpdate:
		return errorFromStatus(c.compute.RunScontrol(cmd.Args, stdout, stderr))

		// kubeadm, container images, and the test's own commands.
	case "kubeadm.settings", "kubeadm.state", "kubeadm.probe", "kubeadm.token", "kubeadm.revoke", "kubeadm.join",
		"kubeadm.finish", "kubeadm.manifests", "kubeadm.render":
		input, _ := io.ReadAll(stdin)
		return m.runKubeadmScript(call, append(slices.Clone(cmd.Args), string(input)), stdout, stderr)
	case "action-status":
		m.printActionStatus(cmd.Args[0], cmd.Args[1], stdout)
	case pullImageCommand:
		return m.crictlPull(cmd.Args, stdout, stderr)
	default:
		return c.callHandler(m, call, cmd, stdin, stdout, stderr)
	}
	return nil
}

// callHandler runs a command of [Cluster.HandleCommand]. The caller holds the lock.
func (c *Cluster) callHandler(
	m *Machine, call *Call, cmd lifecycle.Command, stdin io.Reader, stdout, stderr io.Writer,
) error {
	f := c.commands[cmd.Name]
	if f == nil {
		fmt.Fprintf(stderr, "sh: %s: unknown command in the fake cluster; add it with Cluster.HandleCommand\n",
			cmd.Name)
		return &exitError{127}
	}

	cmd.Args = userscript.ArgsWithoutText(cmd)
	defer m.recordRestartCommand(*call) // the command may take long
	m.runningCommands = append(m.runningCommands, call)
	defer func() {
		m.runningCommands = slices.DeleteFunc(m.runningCommands, func(other *Call) bool { return other == call })
	}()

	if strings.HasPrefix(cmd.Name, "action.") && cmd.Stdin != nil && call.Host != ncn.Controller {
		return m.runActionScript(f, cmd.Args, stdin)
	}
	c.mu.Unlock()
	defer c.mu.Lock()
	err := f(m, cmd.Args, stdin, stdout, stderr)
	hasNoStatus := lifecycle.KindOf(err) == lifecycle.Internal && !errors.As(err, new(*lifecycle.ExitError))
	if hasNoStatus && strings.HasPrefix(cmd.Name, "check.") { // the script has failed, and not the runner
		return fmt.Errorf("%w%.0w", err, &lifecycle.ExitError{Command: cmd.Name, Status: 1})
	}
	return err
}

// printIdentityAndState simulates inspect.sh.
func (m *Machine) printIdentityAndState(identityFile string, w io.Writer) {
	if f := m.files[identityFile]; f != nil {
		installed := cmp.Or(f.BirthTime, f.ModTime)
		fmt.Fprintf(w, "xname %s\ninstalled %d.%09d\n", bytes.TrimSpace(f.Data), installed.Unix(),
			installed.Nanosecond())
	}
	if identityFile == "" {
		m.printKubeadmIdentity(w)
	}
	fmt.Fprintf(w, "uuid %s\nboot %s\nhostname %s\ncmdline %s\n", m.uuid, m.bootID, m.node.Name, m.cmdline)

	if m.isCloudInitRunning() {
		fmt.Fprintln(w, "cloud-init running")
	} else {
		fmt.Fprintln(w, "cloud-init finished")
	}
	if m.files["/run/systemd/shutdown/scheduled"] != nil {
		fmt.Fprintln(w, "system stopping")
	}
	if hasUnit := m.hasEtcdUnit(); hasUnit && m.disabled[etcdUnit] {
		fmt.Fprintln(w, "etcd stopped")
	} else if hasUnit {
		fmt.Fprintln(w, "etcd running")
	}

	if mark, err := m.readFile(wipedMark); err == nil {
		fmt.Fprintf(w, "wiped %s", mark)
	}
	if mark, err := m.readFile(filesMark); err == nil {
		fmt.Fprintf(w, "files %s", mark)
	}

	if m.runsCeph() {
		fmt.Fprintln(w, "ceph running")
	}
	if m.files[kubeletConf] != nil {
		fmt.Fprintln(w, "kubelet", kubeletConf)
	}
}
