package fakes

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
)

// Updates is what a machine's repositories offer to the built-in action ncn.Patch. To make its
// installation fail or break something, handle the command "action.patch.install" yourself.
type Updates struct {
	Pending      []string // the packages to install
	Held         []string
	NeedsReboot  bool // installing Pending makes the condition reboot-required hold
	MinorUpgrade bool // Pending has another minor version of the kubelet
	MirrorDown   bool

	// Each command takes Refresh. Download is spent once, and Install after it. Default: 0.
	Refresh, Download, Install time.Duration
}

// SetUpdates replaces the machine's updates. A new machine has none.
func (m *Machine) SetUpdates(u Updates) { m.changeUpdates(func(old *Updates) { *old = u }) }

// Updates returns the updates that are left.
func (m *Machine) Updates() Updates {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	return m.updates
}

const patchInstallCommand = "action.patch.install"

var patchCommands = []string{"action.patch.list", "action.patch.download", patchInstallCommand}

// simulatePatchInLab lets other machines go on while the script takes its time.
func simulatePatchInLab(r *scriptRun) {
	r.cluster.mu.Unlock()
	defer r.cluster.mu.Lock()
	r.err = simulatePatchScript(r.Machine, r.args, r.stdin, r.stdout, r.stderr)
}

// simulatePatchScript is the [CommandFunc] for ncn/internal/script/patch.sh.
func simulatePatchScript(m *Machine, args []string, _ io.Reader, stdout, stderr io.Writer) error {
	fail := func(text string) error {
		fmt.Fprintln(stderr, text)
		return &exitError{1}
	}

	u := m.Updates()
	if !slices.Contains(args, "listed=true") {
		time.Sleep(u.Refresh)
	}
	switch {
	case u.MirrorDown:
		return fail("the mirror is down")
	case u.MinorUpgrade && slices.Contains(args, "guard=true"):
		return fail("kubelet would move to another minor version; hold the package, or set the parameter " +
			"minor-upgrades=true")
	case slices.Contains(args, "mode=list"):
		return printPackages(stdout, "pending", u)
	}

	if len(u.Pending) > 0 {
		time.Sleep(u.Download)
		m.changeUpdates(func(u *Updates) { u.Download = 0 })
	}
	if slices.Contains(args, "mode=download") {
		return nil
	}

	if len(u.Pending) > 0 {
		time.Sleep(u.Install)
		m.changeUpdates(func(u *Updates) { u.Pending, u.MinorUpgrade = nil, false })
	}
	if len(u.Pending) > 0 && u.NeedsReboot {
		if err := m.PutFile("/run/reboot-required", File{Mode: 0o644}); err != nil {
			return err
		}
	}
	return printPackages(stdout, "changed", u)
}

func (m *Machine) changeUpdates(change func(*Updates)) {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	change(&m.updates)
}

func printPackages(w io.Writer, state string, u Updates) error {
	count := func(what string, names []string) string {
		return strings.TrimSuffix(fmt.Sprintf("%d %s (%s)", len(names), what, strings.Join(names, ", ")), " ()")
	}
	_, err := fmt.Fprintf(w, "packages: %s; %s\n", count(state, u.Pending), count("held back", u.Held))
	return err
}
