package kubeadm_test

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/kubeadm"
)

// lab runs the package's scripts in this machine's shell, with the programs of testdata/bin. Each
// machine is a directory. The master m1 is dead, m2 works, and the task's node is n.
type lab struct {
	kube.API
	t    *testing.T
	dir  string
	site *ncn.Site
	task ncn.Task
	cfg  kubeadm.Config
	pods []kube.Pod
	// intercept replaces the sending of a command.
	intercept func(cmd lifecycle.Command, send func() error) error
}

func newLab(t *testing.T, role lifecycle.Role) *lab {
	if _, err := exec.LookPath("flock"); err != nil {
		t.Skip("the scripts are NOT checked; they need util-linux")
	}

	l := &lab{t: t, dir: t.TempDir()}
	node := lifecycle.Node{Name: "n", Role: role, Addr: "10.0.0.3:22"}
	l.site = &ncn.Site{
		Inventory: lifecycle.StaticInventory{
			{Name: "m1", Role: lifecycle.Master}, node, {Name: "m2", Role: lifecycle.Master},
		},
		Exec: l, Kube: l, PollInterval: 10 * time.Millisecond, Platform: ncn.Platform{Note: kubeadm.Note},
	}
	l.task = ncn.Task{Node: node, Host: l.site.Host("n"), Outline: ncn.Outline{Reachable: true, Erases: true}}

	l.write("cluster/tokens", "aaaaaa.aaaaaaaaaaaaaaaa lifecycle-join:n2\n")
	l.write("cluster/cluster-info", "clusters:\n- cluster:\n    server: https://api.lab:6443\n")
	l.setEndpoint("api.lab:6443")
	l.write("m2/version", "v1.34.3\n")
	l.write("m2/etc/kubernetes/admin.conf", "    server: https://api.lab:6443\n")
	l.write("m2/etc/kubernetes/pki/ca.key", "key")
	l.reinstall("first")
	return l
}

func (l *lab) setEndpoint(endpoint string) {
	l.write("cluster/kubeadm-config", "certificatesDir: "+l.dir+"/m2/etc/kubernetes/pki\n"+
		"controlPlaneEndpoint: "+endpoint+"\nkind: ClusterConfiguration\n")
}

func (l *lab) reinstall(machineID string) {
	l.remove("n")
	l.remove("cluster/node")
	l.write("n/etc/machine-id", machineID)
	l.write("n/run/empty", "")
}

func (l *lab) write(name, text string) {
	path := filepath.Join(l.dir, name)
	require.NoError(l.t, os.MkdirAll(filepath.Dir(path), 0o700))
	require.NoError(l.t, os.WriteFile(path, []byte(text), 0o600))
}

// read returns "" for a missing file.
func (l *lab) read(name string) string {
	text, _ := os.ReadFile(filepath.Join(l.dir, name))
	return string(text)
}

func (l *lab) remove(name string) { require.NoError(l.t, os.RemoveAll(filepath.Join(l.dir, name))) }

func (l *lab) countJoins() int { return strings.Count(l.read("cluster/argv"), "kubeadm join") }

func (l *lab) Node(context.Context, string) (kube.Node, error) {
	boot := strings.TrimSpace(l.read("cluster/node"))
	if boot == "" {
		return kube.Node{}, lifecycle.NotFound
	}
	return kube.Node{BootID: boot, Address: "10.1.0.3"}, nil
}

func (l *lab) Pods(context.Context, kube.PodQuery) (kube.PodList, error) {
	return kube.PodList{Pods: l.pods}, nil
}

func (l *lab) Run(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	root := filepath.Join(l.dir, node.Name)
	if _, err := os.Stat(root); err != nil {
		return lifecycle.Result{}, lifecycle.Unavailable.Errorf("no route to host")
	}

	bin, _ := filepath.Abs("testdata/bin")
	script := regexp.MustCompile(`/(etc|var|run)/`).ReplaceAllString(cmd.Script, root+"$0")
	sh := exec.CommandContext(ctx, "/bin/sh", "-c", script)
	sh.Env = []string{"PATH=" + bin + ":/usr/bin:/bin", "ROOT=" + root, "CLUSTER=" + l.dir + "/cluster"}
	args := strings.NewReader(strings.Join(cmd.Args, "\n") + "\n")
	var stdout, stderr bytes.Buffer
	sh.Stdin = io.MultiReader(args, cmp.Or[io.Reader](cmd.Stdin, strings.NewReader("")))
	sh.Stdout, sh.Stderr = &stdout, &stderr

	send := func() error {
		err := sh.Run()
		if exit, ok := errors.AsType[*exec.ExitError](err); ok {
			return lifecycle.Internal.Errorf("%w",
				&lifecycle.ExitError{Command: cmd.Name, Status: exit.ExitCode(), Stderr: stderr.String()})
		}
		return err
	}

	var err error
	if l.intercept != nil {
		err = l.intercept(cmd, send)
	} else {
		err = send()
	}
	if err != nil {
		return lifecycle.Result{}, err
	}
	return lifecycle.Result{Stdout: stdout.Bytes()}, nil
}

func (*lab) SetHostKeys(context.Context, lifecycle.Node, []string) error { return nil }
func (*lab) JumpHostBootIDs(context.Context) []string                    { return nil }

func (l *lab) plan() (lifecycle.Step, error) {
	work := kubeadm.Join(l.cfg).Do
	facts, err := work.Plan(l.t.Context(), l.task)
	if err != nil {
		return lifecycle.Step{}, err
	}
	steps, _ := work.Steps(l.task, facts)
	return steps[0], nil
}

func (l *lab) mustPlan() lifecycle.Step {
	step, err := l.plan()
	require.NoError(l.t, err)
	return step
}

// execute runs a step as a run does.
func execute(ctx context.Context, step lifecycle.Step) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()

	isDone, err := step.Done(ctx)
	if err != nil {
		return err
	}
	if isDone {
		return nil
	}
	return step.Do(ctx)
}

// requireJoined checks the end of every join: a Node, no taint in the flags, and no secret left.
func (l *lab) requireJoined(step lifecycle.Step) {
	t := l.t
	t.Helper()
	done, err := step.Done(t.Context())
	require.NoError(t, err)
	require.True(t, done)
	require.Equal(t, "KUBELET_KUBEADM_ARGS=\"--a=1 --z=2\"\n", l.read("n/var/lib/kubelet/kubeadm-flags.env"))
	require.Equal(t, "aaaaaa.aaaaaaaaaaaaaaaa lifecycle-join:n2\n", l.read("cluster/tokens"))
	require.Empty(t, l.read("cluster/kubeadm-certs"))
	l.requireNoSecrets("")
}

// requireNoSecrets looks in the text, in the arguments of programs, and in the node's files.
func (l *lab) requireNoSecrets(text string) {
	text += l.read("cluster/argv")
	require.NoError(l.t, filepath.WalkDir(l.dir+"/n", func(path string, _ os.DirEntry, err error) error {
		text += l.read(strings.TrimPrefix(path, l.dir))
		return err
	}))
	require.NotContains(l.t, text, "s3cr3t")
	require.NotContains(l.t, text, "c0ffee")
}
