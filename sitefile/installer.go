package sitefile

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/textfile"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/cmdinstall"
	"github.com/ncnkit/lifecycle/ncn/kubeadm"
)

// Installer says how a site without a gateway reinstalls its nodes: see docs/guides/reinstall.md.
// Set either Netboot or Commands.
type Installer struct {
	Netboot  *Netboot         `json:"netboot,omitempty"`
	Commands *InstallCommands `json:"commands,omitempty"`
	Join     Join             `json:"join"`
	Kubeadm  *Kubeadm         `json:"kubeadm,omitempty"` // only with join: kubeadm
}

// InstallCommands are the programs of package cmdinstall, each with its arguments.
type InstallCommands struct {
	Check   []string           `json:"check,omitempty"`
	Arm     []string           `json:"arm"`
	Status  []string           `json:"status"`
	Disarm  []string           `json:"disarm"`
	Timeout lifecycle.Duration `json:"timeout,omitzero"` // per command. Default: 2m
}

// Join selects how a reinstalled node joins the Kubernetes cluster: "kubeadm", "action" or "self".
type Join string

// The ways to join.
const (
	joinByKubeadm Join = "kubeadm" // see package kubeadm
	joinByAction  Join = "action"  // an action of the phase join
	joinByItself  Join = "self"    // the new OS installation joins by itself
)

// Kubeadm configures package kubeadm.
type Kubeadm struct {
	IgnorePreflightErrors []string `json:"ignorePreflightErrors,omitempty"`
}

// ParseImage reads PATH:VERSION, or PATH/VERSION as [ncn.ImageRef] prints it.
func ParseImage(name string) (ncn.ImageRef, error) {
	sep := strings.LastIndexByte(name, ':')
	if sep < 0 {
		sep = strings.LastIndexByte(name, '/')
	}
	if sep < 1 || sep == len(name)-1 {
		return ncn.ImageRef{}, fmt.Errorf("%q is not an image: use PATH:VERSION or PATH/VERSION", name)
	}
	return ncn.ImageRef{Path: name[:sep], Version: name[sep+1:]}, nil
}

// resolvePrograms resolves relative program paths, such as ./arm, against dir. A bare name is
// looked up in $PATH.
func (in *Installer) resolvePrograms(dir string) error {
	if in == nil || in.Commands == nil {
		return nil
	}
	dir, err := filepath.Abs(dir)
	for _, command := range [][]string{in.Commands.Check, in.Commands.Arm, in.Commands.Status, in.Commands.Disarm} {
		if err == nil && len(command) > 0 && strings.Contains(command[0], "/") {
			command[0], err = textfile.ResolvePath(dir, command[0])
		}
	}
	return err
}

func (f *File) validateInstaller(errs *fieldErrors) {
	in := f.Installer
	switch {
	case in == nil, f.isStandalone(): // validateWithoutKubernetes rejects an installer for such hosts
		return
	case f.Gateway != "":
		errs.add("installer is set, but CSM installs the nodes behind a gateway: remove installer")
		return
	case f.Inventory != FromFile:
		errs.add("installer needs inventory: %s, because a rebuild deletes the Node: list all nodes", FromFile)
	}

	switch {
	case (in.Netboot == nil) == (in.Commands == nil):
		errs.add("installer needs either netboot or commands: see docs/guides/reinstall.md")
	case in.Netboot != nil:
		in.Netboot.validate(errs)
		in.Netboot.validateLogin(f.SSH, errs)
	case len(in.Commands.Arm) == 0 || len(in.Commands.Status) == 0 || len(in.Commands.Disarm) == 0:
		errs.add("installer.commands needs arm, status and disarm: give each as [PROGRAM, ARGUMENT, ...]")
	case in.Commands.Timeout < 0:
		errs.add("installer.commands.timeout is negative: use a duration such as 2m")
	}
	f.validateJoin(errs)
}

func (f *File) validateJoin(errs *fieldErrors) {
	in := f.Installer
	if in.Kubeadm != nil && in.Join != joinByKubeadm {
		errs.add("installer.kubeadm is used only with join: %s: remove it", joinByKubeadm)
	}
	switch in.Join {
	case joinByKubeadm, joinByItself:
	case joinByAction:
		if !f.hasJoinActionFor(lifecycle.Master) && !f.hasJoinActionFor(lifecycle.Worker) {
			errs.add("installer.join is %s, but no action joins a node: add one with phase: join and applies: %s",
				joinByAction, ncn.Always)
		}
	default:
		errs.add("installer.join must be %s, %s (the new system joins by itself) or %s (of the phase join)",
			joinByKubeadm, joinByItself, joinByAction)
	}
}

func (f *File) hasJoinActionFor(role lifecycle.Role) bool {
	return slices.ContainsFunc(f.Actions, func(a Action) bool {
		fitsOp := len(a.Operations) == 0 || slices.Contains(a.Operations, ncn.OpRebuild)
		fitsRole := len(a.Roles) == 0 || slices.Contains(a.Roles, role)
		return ncn.Phase(a.Phase) == ncn.Join && a.Applies == ncn.Always && fitsOp && fitsRole
	})
}

// configureInstaller sets up the installer and the join action for a site without a gateway.
func (s *Site) configureInstaller() (err error) {
	in := s.File.Installer
	if in == nil {
		return nil
	}

	s.NCN.Platform = s.File.platformForJoin()
	if c := in.Commands; c != nil {
		s.NCN.Installer = cmdinstall.New(cmdinstall.Config{
			Check: c.Check, Arm: c.Arm, Status: c.Status, Disarm: c.Disarm, Timeout: time.Duration(c.Timeout),
		})
		return nil
	}

	s.netboot, err = in.Netboot.newInstaller(s.Journal, s.File.SSH)
	if err != nil {
		return fmt.Errorf("installer.netboot: %s", lifecycle.CauseText(err))
	}
	s.NCN.Installer = s.netboot
	return nil
}

func (f *File) platformForJoin() (p ncn.Platform) {
	switch in := f.Installer; in.Join {
	case joinByKubeadm:
		var cfg kubeadm.Config
		if in.Kubeadm != nil {
			cfg.IgnorePreflightErrors = in.Kubeadm.IgnorePreflightErrors
		}
		p.Actions = []ncn.Action{kubeadm.Join(cfg)}
		p.Note = kubeadm.Note
	case joinByItself:
		p.Actions = []ncn.Action{ncn.JoinsByItself()}
	}
	return p
}
