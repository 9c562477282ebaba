package csm

import (
	"context"
	"embed"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/nodelist"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/internal/scriptdir"
)

// iscsi-paths.sh becomes part of a quoted argument of pdsh, so it must contain neither an
// apostrophe nor a percent sign.
//
//go:embed scripts/*.sh *.sh
var scriptFiles embed.FS

var scripts = scriptdir.Dir{Prefix: "csm.", Files: scriptFiles}

// Scripts returns the scripts that this package runs on nodes, by command name, like [ncn.Scripts].
func Scripts() map[string]string { return scripts.All() }

// withCount prefixes a list of arguments with its length, as the scripts expect.
func withCount(list []string) []string { return append([]string{strconv.Itoa(len(list))}, list...) }

// machine runs commands on a node. Unlike [ncn.Host.Exec], it does not query the inventory for each
// command.
type machine struct {
	site *ncn.Site
	lifecycle.Node
}

func machineOf(t ncn.Task) machine { return machine{t.Host.Site(), t.Node} }

func (m machine) peer(node lifecycle.Node) machine { return machine{m.site, node} }

// listRole returns all nodes with the given role, including m.
func (m machine) listRole(ctx context.Context, role lifecycle.Role) (all []machine, err error) {
	nodes, err := nodelist.OfRole(ctx, m.site.Inventory, m.site.Kube, role)
	for _, n := range nodes {
		all = append(all, m.peer(n))
	}
	return all, err
}

// listPeers is like listRole, but excludes m.
func (m machine) listPeers(ctx context.Context, role lifecycle.Role) ([]machine, error) {
	all, err := m.listRole(ctx, role)
	return slices.DeleteFunc(all, func(other machine) bool { return other.Name == m.Name }), err
}

// run runs a command. Unless the command is read-only, run first checks that no other owner has
// taken over the run (I6).
func (m machine) run(ctx context.Context, cmd lifecycle.Command) (lifecycle.Result, error) {
	if m.site.Exec == nil {
		return lifecycle.Result{}, lifecycle.Invalid.Errorf("Site.Exec is nil; set it")
	}
	if !cmd.ReadOnly {
		if err := lifecycle.CheckLease(ctx); err != nil {
			return lifecycle.Result{}, err
		}
		cmd.Fenced = true
	}

	out, err := m.site.Exec.Run(ctx, m.Node, cmd)
	switch {
	case errors.As(err, new(*lifecycle.ExitError)):
		err = fmt.Errorf("a command on %s failed: %w", m.Name, err)
	case errors.Is(err, lifecycle.Denied):
		err = fmt.Errorf("%w; compare the host key with the machine's console before trusting it", err)
	}
	return out, err
}

// runScript runs a script and discards its output.
func (m machine) runScript(ctx context.Context, name string, args ...string) error {
	_, err := m.run(ctx, scripts.Command(name, args...))
	return err
}

// queryTimeout limits one read-only command on a node.
const queryTimeout = 2 * time.Minute

// query runs a read-only command and returns its trimmed output. If the node hangs, it returns
// Unavailable.
func (m machine) query(ctx context.Context, cmd lifecycle.Command) (string, error) {
	limited, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	cmd.ReadOnly = true
	out, err := m.run(limited, cmd)
	if err != nil && limited.Err() != nil && ctx.Err() == nil {
		err = lifecycle.Unavailable.Errorf("%s did not respond within %v", m.Name, queryTimeout)
	}
	if err != nil {
		return "", err
	}
	return strings.TrimSpace(string(out.Stdout)), nil
}

// The files and services that has-resource.sh can check.
const (
	adminConf      = "admin.conf"
	cephConf       = "ceph.conf"
	s3Balancer     = "s3-balancer" // haproxy and keepalived, which hold the S3 address
	spireAgent     = "spire-agent"
	encryptionKeys = "encryption-keys"
	secrets        = "secrets" // the API server can read them
)

// has reports whether the node has a file or a working service.
func (m machine) has(ctx context.Context, what string) (bool, error) {
	response, err := m.query(ctx, scripts.Command("csm.has-resource", what))
	return response == "yes", err
}

// waitFor waits until a service that was just started is working. The timeout allows for the
// kubelet's back-off of up to 5 minutes before it restarts a crashed container.
func (m machine) waitFor(ctx context.Context, what, advice string) error {
	return lifecycle.Wait(ctx, what+" on "+m.Name, pollInterval(m.site), 10*time.Minute,
		func(ctx context.Context) (bool, string, error) {
			ok, err := m.has(ctx, what)
			return ok, advice, err
		})
}

// The features that features.sh reports.
const (
	featureDVS          = "dvs"
	featureISCSITarget  = "iscsi-target"
	featurePrechecks    = "prechecks"
	featureImageCleanup = "image-cleanup"
	featureSpireScript  = "spire-script"
	featureDocs         = "docs"
	featureDocsRPM      = "docs-rpm"
)

// features returns the optional parts of CSM that the node has.
func (m machine) features(ctx context.Context) ([]string, error) {
	response, err := m.query(ctx, scripts.Command("csm.features"))
	return strings.Fields(response), err
}

func (m machine) hasFeature(ctx context.Context, feature string) (bool, error) {
	features, err := m.features(ctx)
	if err != nil {
		return false, err
	}
	return slices.Contains(features, feature), nil
}

// isInServiceWith returns a function that reports whether the task's node is in service and has the
// feature.
func isInServiceWith(feature string) func(context.Context, ncn.Task) (bool, error) {
	return func(ctx context.Context, t ncn.Task) (bool, error) {
		if !t.Outline.Reachable || !t.Outline.InService {
			return false, nil
		}
		return machineOf(t).hasFeature(ctx, feature)
	}
}

// findMaster returns a master whose features match, which may be m itself. If there is none, it
// returns nil, with an error if some master could not be queried.
func (m machine) findMaster(ctx context.Context, match func(features []string) bool) (*machine, error) {
	masters, err := m.listRole(ctx, lifecycle.Master)
	for _, master := range masters {
		features, queryErr := master.features(ctx)
		if queryErr != nil {
			err = queryErr
		} else if match(features) {
			return &master, nil
		}
	}
	return nil, err
}

func (m machine) findMasterWith(ctx context.Context, feature string) (*machine, error) {
	return m.findMaster(ctx, func(features []string) bool { return slices.Contains(features, feature) })
}

// runningImage returns the image on the node's kernel command line, which is zero after a boot from
// disk.
func (m machine) runningImage(ctx context.Context) (ncn.ImageRef, error) {
	cmdline, err := m.query(ctx, scripts.Command("csm.cmdline"))
	settings, _ := readCmdline(m.Node, cmdline)
	return settings.Image, err
}
