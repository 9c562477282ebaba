package sitefile

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus/slurm"
	"github.com/ncnkit/lifecycle/kube/kubeclient"
	"github.com/ncnkit/lifecycle/ncn"
)

// readEnv returns those of the variables that are set, as KEY=VALUE.
func readEnv(names ...string) (env []string) {
	for _, name := range names {
		if value := os.Getenv(name); value != "" {
			env = append(env, name+"="+value)
		}
	}
	return env
}

func (f *File) hasControllerScripts() bool {
	hasComputeScripts := f.Slurm == "" && f.Compute.Reboot+f.Compute.Image+f.Compute.Health != ""
	return f.Notify != nil || hasComputeScripts ||
		slices.ContainsFunc(f.Actions, func(a Action) bool { return a.Host == ncn.Controller }) ||
		slices.ContainsFunc(f.Checks, func(c Check) bool { return c.Host == ncn.Controller })
}

// configureKubectl sets the variables with which kubectl in a controller script reaches the site's
// cluster instead of the operator's current context.
func (s *Site) configureKubectl() error {
	f := s.File
	if !f.HasKubernetes() || !f.hasControllerScripts() {
		return nil
	}
	if f.InCluster { // with an empty kubeconfig, kubectl uses the pod's service account
		s.kubectlEnv = append(readEnv("KUBERNETES_SERVICE_HOST", "KUBERNETES_SERVICE_PORT"), "KUBECONFIG="+os.DevNull)
		return nil
	}

	files, err := filepath.Abs(f.Kubeconfig)
	if err != nil {
		return fmt.Errorf("kubeconfig: %w", err)
	}

	// No variable selects a context, but the first file in KUBECONFIG that names one does.
	id, _ := kubeclient.ReadIdentity(kubeclient.Config{Kubeconfig: f.Kubeconfig, Context: f.KubeContext})
	if file, err := s.writeContextFile(cmp.Or(f.KubeContext, id.Context)); err == nil {
		files = file + string(filepath.ListSeparator) + files
	} else if len(id.Contexts) > 1 {
		return fmt.Errorf("kubeContext cannot be passed to scripts: %w; set TMPDIR to a writable directory", err)
	}
	s.kubectlEnv = []string{"KUBECONFIG=" + files}
	return nil
}

// localRunner runs the scripts for compute nodes on the controller, with additional variables.
type localRunner struct{ env []string }

// Run implements [slurm.Runner].
func (r localRunner) Run(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	cmd.Script = strings.Repeat(`IFS= read -r _variable; export "$_variable"; `, len(r.env)) + cmd.Script
	cmd.Args = slices.Concat(r.env, cmd.Args)
	return slurm.Local{}.Run(ctx, node, cmd)
}

// writeContextFile writes a temporary kubeconfig that has only a current context.
func (s *Site) writeContextFile(name string) (path string, err error) {
	dir, err := os.MkdirTemp("", "lifecycle-context-")
	if err != nil {
		return "", err
	}
	if s.contextDir, err = os.Open(dir); err != nil {
		return "", err
	}

	// kubectl ignores a missing file. systemd-tmpfiles spares a locked directory: tmpfiles.d(5).
	_ = syscall.Flock(int(s.contextDir.Fd()), syscall.LOCK_SH|syscall.LOCK_NB)
	path = filepath.Join(dir, "kubeconfig")
	text := fmt.Appendf(nil, "apiVersion: v1\nkind: Config\ncurrent-context: %q\n", name)
	return path, os.WriteFile(path, text, 0o600)
}

func (s *Site) removeContextFile() error {
	if s.contextDir == nil {
		return nil
	}
	defer s.contextDir.Close()
	return os.RemoveAll(s.contextDir.Name())
}
