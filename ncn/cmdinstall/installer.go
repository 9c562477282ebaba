package cmdinstall

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/process"
	"github.com/ncnkit/lifecycle/ncn"
)

// Config holds the site's commands. Each is a program and its arguments, and runs on the
// controller.
type Config struct {
	Check, Arm, Status, Disarm []string // Check is optional
	// Timeout limits each command. Default: 2 minutes.
	Timeout time.Duration
}

type installer struct {
	check, arm, status, disarm command
}

// New returns an installer that runs the configured commands. It does no I/O.
//
// The installer's Check rejects an incomplete configuration, and any order that the commands could
// not carry out. Its Status cannot detect boots. Status returns [lifecycle.Unavailable] if the
// command fails or times out, [lifecycle.Internal] for unrecognized output, and [lifecycle.Invalid]
// if the program cannot be run.
func New(cfg Config) ncn.Installer {
	named := func(name string, words []string) command {
		return command{
			name: "the installer's " + name + " command", id: "installer." + name, words: slices.Clone(words),
			timeout: cmp.Or(cfg.Timeout, 2*time.Minute), isReadOnly: name == "check" || name == "status",
		}
	}
	return &installer{
		check: named("check", cfg.Check), arm: named("arm", cfg.Arm),
		status: named("status", cfg.Status), disarm: named("disarm", cfg.Disarm),
	}
}

// Check rejects an order that the commands could not carry out: a program is missing, the status or
// check command fails, or nothing shows that the order's image would be installed.
func (i *installer) Check(ctx context.Context, order ncn.InstallOrder) error {
	if err := checkSupported(order); err != nil {
		return err
	}
	if err := i.arm.checkRunnable(ctx); err != nil {
		return err
	}
	if err := i.disarm.checkRunnable(ctx); err != nil {
		return err
	}

	status, err := i.Status(ctx, order.Node)
	if err != nil {
		return err
	}
	canSetImage, err := i.runCheck(ctx, order)
	if err != nil {
		return err
	}

	shown := status.Next.Image
	switch {
	case order.Image == nil || *order.Image == shown:
		return nil
	case shown == ncn.ImageRef{}:
		return lifecycle.Precondition.Errorf("the status command reports no image for %s, "+
			"so %s could not be verified; omit the image, or change the command to report it",
			order.Node.Name, order.Image)
	case !canSetImage:
		return lifecycle.Precondition.Errorf("%s is set to install %s, but no check command has printed "+
			"can-set-image; set %s in the provisioning system first", order.Node.Name, shown, order.Image)
	}
	return nil
}

func checkSupported(order ncn.InstallOrder) error {
	switch {
	case order.KeepsData:
		return lifecycle.Precondition.Errorf("the site's commands cannot guarantee that the OSDs of %s survive; "+
			"use another installer for this node", order.Node.Name)
	case order.Configuration != "" || len(order.GlobalData) > 0:
		return lifecycle.Invalid.Errorf(
			"the installer commands do not support a configuration or global data; remove them from the request")
	}
	return nil
}

// statusTryLater is EX_TEMPFAIL of sysexits.h.
const statusTryLater = 75

func (i *installer) runCheck(ctx context.Context, order ncn.InstallOrder) (canSetImage bool, err error) {
	if len(i.check.words) == 0 {
		return false, nil
	}
	out, err := i.check.run(ctx, order.Node, orderVariables(order))
	exit, hasExited := errors.AsType[*lifecycle.ExitError](err)
	switch {
	case hasExited && exit.Status != statusTryLater:
		return false, lifecycle.Precondition.Errorf("%s cannot be installed: %w", order.Node.Name, exit)
	case err != nil:
		return false, asUnavailable(ctx, err)
	}
	return slices.Contains(strings.Split(string(out), "\n"), "can-set-image"), nil
}

// Arm runs the arm command. The status command must then show the node as armed, and the order's
// image if the order has one.
func (i *installer) Arm(ctx context.Context, order ncn.InstallOrder) error {
	if err := checkSupported(order); err != nil {
		return err
	}
	next, err := i.change(ctx, i.arm, order.Node, orderVariables(order))
	switch {
	case err != nil:
		return err
	case !next.Armed:
		return lifecycle.Internal.Errorf("%s is not armed after the arm command; correct that command", order.Node.Name)
	case order.Image != nil && next.Image != *order.Image:
		return lifecycle.Internal.Errorf("%s is armed for the image %q instead of %s; disarm it and correct the "+
			"arm command", order.Node.Name, next.Image, order.Image)
	}
	return nil
}

// Disarm runs the disarm command. The status command must then show the node as disarmed.
func (i *installer) Disarm(ctx context.Context, node lifecycle.Node) error {
	next, err := i.change(ctx, i.disarm, node, nodeVariables(node))
	if err != nil {
		return err
	}
	if next.Armed {
		return lifecycle.Internal.Errorf(
			"%s is still armed after the disarm command; disarm it in the provisioning system", node.Name)
	}
	return nil
}

func (*installer) RequiresAdmission() bool { return false }

func (*installer) Admit(context.Context, ncn.InstallOrder) error { return errors.ErrUnsupported }

// change runs a command and returns the node's resulting boot settings.
func (i *installer) change(
	ctx context.Context, c command, node lifecycle.Node, env []string,
) (ncn.BootSettings, error) {
	if err := lifecycle.CheckLease(ctx); err != nil {
		return ncn.BootSettings{}, err
	}
	if _, err := c.run(ctx, node, env); err != nil {
		return ncn.BootSettings{}, err
	}
	status, err := i.Status(ctx, node)
	return status.Next, err
}

// Status runs the status command. See [New] for its errors.
func (i *installer) Status(ctx context.Context, node lifecycle.Node) (ncn.InstallStatus, error) {
	out, err := i.status.run(ctx, node, nodeVariables(node))
	if err != nil {
		return ncn.InstallStatus{}, asUnavailable(ctx, err)
	}

	status, ok := parseStatus(out)
	if !ok {
		return status, lifecycle.Internal.Errorf("the status command prints %.100q for %s; it must print \"armed\", "+
			"\"disarmed\", or the JSON of docs/reference/installers.md", bytes.TrimSpace(out), node.Name)
	}
	return status, nil
}

func parseStatus(out []byte) (status ncn.InstallStatus, ok bool) {
	if word := string(bytes.TrimSpace(out)); word == "armed" || word == "disarmed" {
		return ncn.InstallStatus{Next: ncn.BootSettings{Armed: word == "armed"}}, true
	}

	var report struct {
		Armed   *bool        `json:"armed"`
		Image   ncn.ImageRef `json:"image"`
		Order   string       `json:"order"`
		Failure string       `json:"failure"`
	}
	decoder := json.NewDecoder(bytes.NewReader(out))
	decoder.DisallowUnknownFields()
	if !json.Valid(out) || decoder.Decode(&report) != nil || report.Armed == nil {
		return status, false
	}

	status = ncn.InstallStatus{Next: ncn.BootSettings{Armed: *report.Armed, Image: report.Image}, Order: report.Order}
	if report.Failure != "" {
		status.Stage = ncn.InstallFailed
		status.Reason = report.Failure
	}
	return status, true
}

// asUnavailable marks the failure of a read-only command as temporary, because the command is safe
// to retry.
func asUnavailable(ctx context.Context, err error) error {
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case errors.Is(err, lifecycle.Invalid) || errors.Is(err, lifecycle.Conflict):
		return err
	}
	return lifecycle.Unavailable.Errorf("%s", err.Error())
}

// command is one of the site's commands.
type command struct {
	name       string // for messages
	id         string // for Site.ControllerExec
	isReadOnly bool
	words      []string
	timeout    time.Duration
}

func (c command) checkRunnable(ctx context.Context) error {
	switch {
	case len(c.words) == 0:
		return lifecycle.Invalid.Errorf("%s is empty; specify a program and its arguments", c.name)
	case c.timeout < 0:
		return lifecycle.Invalid.Errorf("the timeout of the commands is %v; it must be positive", c.timeout)
	case process.RunnerFrom(ctx) != nil: // the program need not exist on this machine
		return nil
	}
	if _, err := exec.LookPath(c.words[0]); err != nil {
		return lifecycle.Invalid.Errorf("%s cannot be run: %w", c.name, err)
	}
	return nil
}

// statusNotFound is the shell's exit status for a missing program.
const statusNotFound = 127

// run runs the command and returns its standard output. See process.Run for the errors.
func (c command) run(ctx context.Context, node lifecycle.Node, env []string) ([]byte, error) {
	if err := c.checkRunnable(ctx); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, c.timeout, errors.New("it ran longer than "+c.timeout.String()))
	defer cancel()

	if runner := process.RunnerFrom(ctx); runner != nil {
		cmd := process.NewCommand(c.id, node.Name, c.words, env...)
		cmd.ReadOnly = c.isReadOnly
		out, err := runner.Run(ctx, cmd)
		if exit, ok := errors.AsType[*lifecycle.ExitError](err); ok && exit.Status == statusNotFound {
			return nil, lifecycle.Invalid.Errorf("%s cannot be run: %w", c.name, err)
		}
		return out.Stdout, err
	}

	if home, err := os.UserHomeDir(); err == nil { // tools such as hammer store their credentials there
		env = append(env, "HOME="+home)
	}
	out, err := process.Run(ctx, c.name, c.words, nil, env...)
	return out.Stdout, err
}

func nodeVariables(node lifecycle.Node) []string {
	return []string{"NODE=" + node.Name, "NODE_ROLE=" + string(node.Role), "NODE_ADDR=" + node.Addr}
}

func orderVariables(order ncn.InstallOrder) []string {
	image := cmp.Or(order.Image, &ncn.ImageRef{})
	return append(nodeVariables(order.Node),
		"ORDER_ID="+order.ID, "IMAGE_PATH="+image.Path, "IMAGE_VERSION="+image.Version, "NODE_UUID="+order.UUID,
		"ERASE_DISKS="+joinIDs(order.Erase), "KEEP_DISKS="+joinIDs(order.Keep))
}

func joinIDs(disks []ncn.Disk) string {
	var ids []string
	for _, disk := range disks {
		ids = append(ids, disk.ID)
	}
	return strings.Join(ids, "\n")
}
