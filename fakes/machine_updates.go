package fakes

import (
	"cmp"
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

	// Each command takes Refresh. Download is spent once, and Install after it. Default: no time.
	Refresh, Download, Install time.Duration
}

// SetUpdates replaces the machine's updates. A new machine has none.
func (m *Machine) SetUpdates(u Updates) {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.updates = u
}

// Updates returns the updates that are left.
func (m *Machine) Updates() Updates {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	return m.updates
}

// simulatePatchScript is the [CommandFunc] for ncn/internal/script/patch.sh.
func simulatePatchScript(m *Machine, args []string, _ io.Reader, stdout, stderr io.Writer) error {
	fail := func(text string) error {
		fmt.Fprintln(stderr, text)
		return &exitError{1}
	}

	u, result := m.Updates(), "pending"
	time.Sleep(u.Refresh)
	switch {
	case u.MirrorDown:
		return fail("the mirror is down")
	case u.MinorUpgrade && slices.Contains(args, "guard=true"):
		return fail("kubelet would move to another minor version; hold the package, or set the parameter " +
			"minor-upgrades=true")
	}

	listed := u.Pending
	if slices.Contains(args, "mode=install") {
		result = "changed"
	}
	if !slices.Contains(args, "mode=list") && len(u.Pending) > 0 {
		time.Sleep(u.Download)
		u.Download = 0
		if result == "changed" {
			time.Sleep(u.Install)
			u.Pending, u.MinorUpgrade = nil, false
		}
		m.SetUpdates(u)
	}

	count := func(what string, names []string) string {
		return strings.TrimSuffix(fmt.Sprintf("%d %s (%s)", len(names), what, strings.Join(names, ", ")), " ()")
	}
	_, err := fmt.Fprintf(stdout, "packages: %s; %s\n", count(result, listed), count("held back", u.Held))
	if result == "changed" && u.NeedsReboot && len(listed) > 0 {
		err = cmp.Or(err, m.WriteFile("/run/reboot-required", File{Mode: 0o644}))
	}
	return err
}
