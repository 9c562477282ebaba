package fakessh

import (
	"encoding/json"
	"io"
	"slices"
	"strings"
)

// runSystemctl simulates the subcommands of systemctl that the scripts use. A machine's units have
// a single state for being enabled and running.
func runSystemctl(inv *invocation) int {
	isForOneUnit := len(inv.args) == 3 && !strings.HasPrefix(inv.args[2], "-")

	switch {
	case inv.argsEqual("is-active", "--quiet", "ceph-*@*.service"):
		return isActiveStatus(inv.sh.system.RunsCeph())
	case len(inv.args) == 3 && inv.argsStartWith("is-active", "--quiet"):
		return isActiveStatus(inv.sh.machine.ServiceEnabled(inv.args[2]))
	case inv.argsEqual("list-units", "--plain", "--full", "--no-legend", "shutdown.target", "ceph-*@*.service",
		"*slurmd*"):
		if inv.sh.system.RunsCeph() {
			inv.printf("ceph-fsid@crash.service loaded active running Ceph\n")
		}
		if inv.sh.system.HasSlurmd() {
			inv.printf("slurmd.service loaded active running Slurm node daemon\n")
		}
	case inv.argsEqual("is-system-running"):
		inv.printf("running\n")

	case inv.argsEqual("reboot"), inv.argsEqual("reboot", "-i"):
		inv.sh.system.CheckShutdownCommand("is rebooted")
		inv.sh.machine.Reboot()
	case inv.argsEqual("poweroff"), inv.argsEqual("poweroff", "-i"):
		inv.sh.system.CheckShutdownCommand("is shut down")
		inv.sh.machine.PowerOff()

	case len(inv.args) == 2 && inv.argsStartWith("enable"):
		inv.sh.machine.SetServiceEnabled(inv.args[1], true)
	case isForOneUnit && inv.argsStartWith("enable", "--now"):
		inv.sh.machine.SetServiceEnabled(inv.args[2], true)
	case isForOneUnit && inv.argsStartWith("disable", "--now"):
		inv.sh.system.CheckServiceStopCommand(inv.args[2])
		inv.sh.machine.SetServiceEnabled(inv.args[2], false)

	case inv.argsStartWith("start"), inv.argsStartWith("stop"), inv.argsStartWith("restart"):
		for _, unit := range inv.args[1:] { // An option matches no unit.
			inv.sh.system.NoteUnitCommand(inv.args[0], unit)
		}

	case inv.argsEqual("daemon-reload"), inv.argsStartWith("is-enabled", "--quiet"):
	// These succeed without a simulated effect.
	default:
		return inv.failUnsupportedArgs()
	}
	return 0
}

// isActiveStatus returns the exit status of `systemctl is-active`.
func isActiveStatus(isActive bool) int {
	if isActive {
		return 0
	}
	return 3
}

// runWicked simulates `wicked ifreload INTERFACE`. The machine has no interfaces.
func runWicked(inv *invocation) int {
	if len(inv.args) != 2 || inv.args[0] != "ifreload" {
		return inv.failUnsupportedArgs()
	}
	return 0
}

// runCurl simulates `curl OPTION... --url URL`, with either --fail or a --write-out of the status.
func runCurl(inv *invocation) int {
	n := len(inv.args)
	if n < 2 || inv.args[n-2] != "--url" {
		return inv.failUnsupportedArgs()
	}

	status := inv.sh.system.S3HTTPStatus(inv.args[n-1])
	if slices.Contains(inv.args, `%{http_code}\n`) {
		inv.printf("%03d\n", status)
	}

	switch {
	case status == 0:
		return 7 // CURLE_COULDNT_CONNECT
	case status >= 400 && slices.Contains(inv.args, "--fail"):
		return 22 // CURLE_HTTP_RETURNED_ERROR
	}
	return 0
}

// runKubectl lists secrets through the master's own API server.
func runKubectl(inv *invocation) int {
	if len(inv.args) == 0 {
		return inv.failUnsupportedArgs()
	}

	if strings.HasSuffix(inv.args[len(inv.args)-1], "/secrets/kubeadm-certs") {
		if _, err := inv.sh.machine.Stat("/etc/cray/kubernetes/kubeadm-certs"); err != nil { // stands for the Secret
			return inv.failWithMessage(1, `Error from server (NotFound): secrets "kubeadm-certs" not found`)
		}
		return 0
	}

	isLocal := slices.Contains(inv.args, "https://127.0.0.1:6443")
	if !isLocal || !strings.HasSuffix(inv.args[len(inv.args)-1], "/secrets") {
		return inv.failUnsupportedArgs()
	}
	if !inv.sh.system.CanDecryptSecrets() {
		return inv.failWithMessage(1, "Internal error occurred: unable to transform key: no matching prefix found")
	}
	inv.printf(`{"kind":"SecretList"}` + "\n")
	return 0
}

// runCeph simulates the Ceph administration command.
func runCeph(inv *invocation) int {
	if len(inv.args) == 0 {
		return inv.failUnsupportedArgs()
	}

	stdout, stderr, status := inv.sh.server.cfg.Cluster.RunCeph(inv.args...)
	inv.printf("%s", stdout)
	_, _ = io.WriteString(inv.err, stderr)
	return status
}

// runCephadm simulates `cephadm ls`, without the unused fields.
func runCephadm(inv *invocation) int {
	if !inv.argsEqual("ls") {
		return inv.failUnsupportedArgs()
	}

	daemons := []map[string]string{}
	for _, unit := range inv.sh.system.CephUnits() {
		daemons = append(daemons, map[string]string{"style": "cephadm:v1", "systemd_unit": unit})
	}
	out, _ := json.MarshalIndent(daemons, "", "    ")
	inv.printf("%s\n", out)
	return 0
}

// runSSHKeygen simulates `ssh-keygen -f FILE -R HOST`, for lines with one plain name.
func runSSHKeygen(inv *invocation) int {
	if len(inv.args) != 4 || inv.args[0] != "-f" || inv.args[2] != "-R" {
		return inv.failUnsupportedArgs()
	}

	f, err := inv.sh.machine.Stat(inv.args[1])
	if err == nil {
		lines := slices.DeleteFunc(strings.Split(string(f.Data), "\n"), func(l string) bool {
			return strings.HasPrefix(l, inv.args[3]+" ")
		})
		f.Data = []byte(strings.Join(lines, "\n"))
		err = inv.sh.machine.WriteFile(inv.args[1], f)
	}
	if err != nil {
		return inv.failWithMessage(255, "Cannot stat %s: %s", inv.args[1], errnoText(err))
	}
	return 0
}

// runPodman simulates `podman pull IMAGE`.
func runPodman(inv *invocation) int {
	if len(inv.args) != 2 || inv.args[0] != "pull" {
		return inv.failUnsupportedArgs()
	}

	id, err := inv.sh.system.PullImage(inv.args[1])
	if err != nil {
		return inv.failWithMessage(125, "%v", err)
	}
	inv.printf("%s\n", id)
	return 0
}
