package ncn

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// identity is a machine's own report of its identity.
type identity struct {
	XName     string // /etc/cray/xname; empty outside CSM
	UUID      string // DMI product UUID; empty on a machine without DMI
	Boot      string // the kernel's boot ID
	CmdLine   string
	Installed string // modification time of /etc/cray/xname, which differs for each installation
	CloudInit string // "running", or "finished", also if cloud-init is disabled or absent
	Wiped     string // the run that wiped the node, if the installation from before that wipe still runs; else empty
	Etcd      string // "stopped" if the node has a systemd unit for etcd that does not run; else empty
	Ceph      string // "running" while daemons of Ceph run; else empty
	Stopping  bool   // the system is shutting down, or has a shutdown scheduled

	// Of the connection that carried the report.
	HostKey   string // in authorized_keys form
	Certified bool   // a trusted CA has signed HostKey
	NewKey    bool   // the runner does not trust HostKey yet
}

// inspect reads the machine's identity. If hostKeys are given, only those are accepted.
func (s *Site) inspect(ctx context.Context, node lifecycle.Node, hostKeys []string) (identity, error) {
	cmd := command("ncn.inspect")
	cmd.HostKeys = hostKeys
	return s.runInspection(ctx, node, cmd)
}

func (s *Site) runInspection(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (identity, error) {
	out, err := s.Exec.Run(ctx, node, cmd)
	if err != nil {
		return identity{}, err
	}
	id, err := parseIdentity(out.Stdout)
	id.HostKey, id.Certified = out.HostKey, out.HostCertified
	return id, err
}

func parseIdentity(out []byte) (identity, error) {
	var id identity
	var system string
	fields := map[string]*string{
		"xname": &id.XName, "uuid": &id.UUID, "boot": &id.Boot, "cmdline": &id.CmdLine,
		"installed": &id.Installed, "cloud-init": &id.CloudInit, "wiped": &id.Wiped, "ceph": &id.Ceph, "system": &system,
		"etcd": &id.Etcd,
	}
	for line := range bytes.Lines(out) {
		tag, value, _ := strings.Cut(strings.TrimSuffix(string(line), "\n"), " ")
		if f, ok := fields[tag]; ok {
			*f = strings.TrimSpace(value)
		}
	}
	id.Stopping = system == "stopping"
	if id.Boot == "" {
		return id, lifecycle.Errorf(lifecycle.Precondition, "ncn.inspect", "",
			"the machine does not report its boot ID; check /proc/sys/kernel/random/boot_id on it")
	}
	return id, nil
}

// checkIdentity refuses another machine than the plan's. The runner has checked the host key; checkIdentity compares two more
// identities, which are independent of it and of each other (I2). A node without an xname in the
// inventory needs neither, and cannot be erased.
func checkIdentity(f *Facts, id identity) error {
	switch {
	case f.Node.XName != "" && (id.XName == "" || id.UUID == ""):
		return lifecycle.Errorf(lifecycle.Precondition, "ncn.identify", f.Node.Name,
			"the machine does not report its xname and UUID; check /etc/cray/xname and /sys/class/dmi/id/product_uuid on it")
	case f.Node.XName != "" && id.XName != f.Node.XName:
		return lifecycle.Errorf(lifecycle.Precondition, "ncn.identify", f.Node.Name,
			"the machine that answers as %s says that it is %s, and the inventory has %s; look for a swapped cable or a reused address",
			f.Node.Name, id.XName, f.Node.XName)
	case f.UUID != "" && id.UUID != f.UUID:
		return lifecycle.Errorf(lifecycle.Precondition, "ncn.identify", f.Node.Name,
			"the machine's DMI UUID is %s, and the plan has %s; if the board was replaced, make a new plan", id.UUID, f.UUID)
	}
	return nil
}

// explainExec adds what to do to the error of a failed command.
func explainExec(err error, node string) error {
	var exit *lifecycle.ExitError
	switch {
	case errors.As(err, &exit):
		return fmt.Errorf("a command on %s failed: %w", node, err)
	case errors.Is(err, lifecycle.Denied):
		return fmt.Errorf("%w; compare the host key with the machine's console before trusting it", err)
	}
	return err
}
