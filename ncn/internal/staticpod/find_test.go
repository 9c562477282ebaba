package staticpod

import (
	"context"
	"crypto/md5" //nolint:gosec // as dpkg
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/pathtree"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// shell runs the script in a real shell, beneath a directory.
type shell struct {
	lifecycle.Runner
	root string
	cut  string // from the end of the output
}

func (s shell) Run(ctx context.Context, _ lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	beneath := strings.NewReplacer("/etc/", s.root+"/etc/", "/var/", s.root+"/var/", "/proc/", s.root+"/proc/")
	cmd := exec.CommandContext(ctx, "/bin/sh", "-c", "pidof() { echo 7; }\n"+beneath.Replace(c.Script))
	cmd.Stdin = strings.NewReader(strings.ReplaceAll(strings.Join(c.Args, "\n"), "\n/", "\n"+s.root+"/") + "\n")
	out, err := cmd.Output()
	_, _ = io.WriteString(c.Stdout, strings.TrimSuffix(strings.ReplaceAll(string(out), s.root, ""), s.cut))
	return lifecycle.Result{}, err
}

type tree = map[string]string

const stamp = "/var/lib/lifecycle/installed"

// newShell writes the files. A text that begins with "->" makes a symbolic link. The text "last"
// makes a file the newest: in the stamp or the machine ID, it marks all others as installed files.
func newShell(t *testing.T, files tree) shell {
	root, err := filepath.EvalSymlinks(t.TempDir())
	require.NoError(t, err)

	all := tree{"/etc/machine-id": ""}
	maps.Copy(all, files)
	for name, text := range all {
		name = root + name
		require.NoError(t, os.MkdirAll(filepath.Dir(name), 0o700))
		if target, isLink := strings.CutPrefix(text, "->"); isLink {
			require.NoError(t, os.Symlink(target, name))
			continue
		}

		require.NoError(t, os.WriteFile(name, []byte(strings.ReplaceAll(text, "ROOT", root)), 0o600))
		at := time.Unix(1, 0)
		if text == "last" {
			at = time.Now().AddDate(1, 0, 0)
		}
		require.NoError(t, os.Chtimes(name, at, at))
	}
	return shell{root: root}
}

func (s shell) find(ctx context.Context, earlier Set) (Set, error) {
	m := machine.Machine{Node: lifecycle.Node{Name: "m1", Role: lifecycle.Master}, Exec: s}
	covers := func(p string) bool { return pathtree.IsWithin(p, "/covered") }
	return Find(ctx, Query{Machine: m, Earlier: earlier, Covers: covers})
}

// podMounting returns a pod manifest with a hostPath volume for each path.
func podMounting(paths ...string) string {
	text := "spec:\n  volumes:\n"
	for _, p := range paths {
		text += "  - {name: v, hostPath: {path: " + p + "}}\n"
	}
	return text + "  containers: [{volumeMounts: [{name: v, mountPath: /v}]}]\n"
}

// podRunning returns a pod manifest with this command, which mounts the host's /srv/k8s at /in.
func podRunning(words ...string) string {
	return `{"spec": {"volumes": [{"name": "v", "hostPath": {"path": "/srv/k8s"}}], "containers": [
 {"volumeMounts": [{"name": "v", "mountPath": "/in/"}], "command": ["` + strings.Join(words, `", "`) + `"]}]}}`
}

func TestFind(t *testing.T) {
	const server, own = manifestDir + "/kube-apiserver.yaml", manifestDir + "/own.yaml"
	const encrypts = "--encryption-provider-config=/in/enc"
	type set = map[string]Class
	crowded := tree{own: podMounting("/etc/many")}
	for i := range maxFiles + 1 {
		crowded[fmt.Sprint("/etc/many/", i)] = ""
	}

	tests := map[string]struct {
		files         tree
		earlier, want set
	}{
		"no kubelet": {},
		"kubeadm's files": {files: tree{
			server: podRunning("--client-ca-file=/etc/kubernetes/pki/ca.crt",
				"--kubeconfig=/etc/kubernetes/scheduler.conf",
				"--kubelet-client-key=/ssl/apiserver-kubelet-client.key", "--service-account-key-file=/ssl/sa.pub"),
			defaultPKI + "/ca.crt": "", "/etc/kubernetes/scheduler.conf": "", "/ssl/sa.pub": "",
			manifestDir + "/.swp": "",
			manifestDir + "/copy": "metadata: {name: etcd, namespace: kube-system}",
		}},
		"flags": {files: tree{
			server: podRunning(
				"--audit-policy-file",
				"/in/audit",
				"--audit-log-path=/in/out",
				"--x=/in",
				"--y=/in/gone",
				"--oidc-ca-file=/etc/kubernetes/pki/oidc ca.crt",
				"--tls-sni-cert-key=/in/a,/in/b:example.com",
			),
			"/srv/k8s/audit":            "",
			"/srv/k8s/out":              "",
			"/srv/k8s/a":                "",
			"/srv/k8s/b":                "",
			"/in/audit":                 "",
			defaultPKI + "/oidc ca.crt": "",
		}, want: set{"/srv/k8s/audit": Own, "/srv/k8s/a": Own, "/srv/k8s/b": Own, defaultPKI + "/oidc ca.crt": Own}},
		"references": {files: tree{
			server:       podRunning("--admission-control-config-file=/in/a"),
			"/srv/k8s/a": "plugins: [{path: b}, {path: a}]",
			"/srv/k8s/b": "kubeConfigFile: /in/c",
			"/srv/k8s/c": "client-key: d\nname: e",
			"/srv/k8s/d": "",
			"/srv/k8s/e": "",
		}, want: set{"/srv/k8s/a": Own, "/srv/k8s/b": Own, "/srv/k8s/c": Own, "/srv/k8s/d": Own}},
		"keys behind a link": {
			files: tree{server: podRunning(encrypts), "/srv/k8s/enc": "->v2", "/srv/k8s/v2": "identity: {}\nsecret: x"},
			want:  set{"/srv/k8s/enc": Keys, "/srv/k8s/v2": Keys},
		},
		"keys in a linked directory": {
			files: tree{server: podRunning(encrypts), "/srv/k8s": "->../covered", "/covered/enc": ""},
			want:  set{"/srv/k8s/enc": Keys, "/covered/enc": Keys},
		},
		"KMS": {
			files: tree{server: podRunning(encrypts), "/srv/k8s/enc": "kind: EncryptionConfiguration\nkms: {}"},
			want:  set{"/srv/k8s/enc": Own},
		},
		"mounts": {files: tree{
			own: podMounting("/", "/etc", "/etc/hosts", "/etc/lb/", "/opt/lb", "/var/lib/db",
				"/etc/kubernetes/admin.conf"),
			"/etc/hosts": "", "/etc/x.conf": "", "/etc/lb/d/check": "", "/etc/lb/x.log": "", "/opt/lb/lb.cfg": "",
			"/opt/lb/rows": "", "/var/lib/db/state.yaml": "", "/etc/kubernetes/admin.conf": "",
		}, want: set{own: Own, "/etc/lb/d/check": Own, "/opt/lb/lb.cfg": Own}},
		"directories": {files: tree{
			own: strings.ReplaceAll(
				podMounting("/data/", "/link", "/etc/lb", "/gone", "/covered", "/",
					"/var/log", "/run/x", "/lib/modules"),
				"{path:", "{type: Directory, path:"),
			"/data/rows": "", "/link": "->data", "/etc/lb": "->../data", "/covered/a": "", "/var/log/a": "",
			"/run/x/a": "", "/lib/modules/a": "",
		}, want: set{own: Own, "/data": Dir, "/link": Link, "/etc/lb/rows": Own}},
		"directory before the join": {files: tree{"/d/a": ""}, earlier: set{"/d": Dir}, want: set{"/d": Dir}},
		"kube-vip": {
			files: tree{own: podMounting(superAdmin), superAdmin: ""}, want: set{own: Own, superAdmin: SuperAdmin},
		},
		"link to kubeadm's file": {
			files: tree{own: podMounting("/etc/ca"), "/etc/ca": "->kubernetes/pki/ca.crt", defaultPKI + "/ca.crt": ""},
			want:  set{own: Own, "/etc/ca": Link},
		},
		"too many files": {files: crowded, want: set{own: Own, "/etc/many": Large}},
		"syntax error":   {files: tree{server: "[--config=/x"}, want: set{server: Unparsed}},
		"staticPodPath": {
			files: tree{kubeletConfig: `staticPodPath: "/pods/"`, "/pods/a": "", own: ""}, want: set{"/pods/a": Own},
		},
		"kubelet's flag": {
			files: tree{"/proc/7/cmdline": "kubelet\x00--config\x00/k\x00", "/k": "staticPodPath: pod", "/pod": ""},
			want:  set{"/pod": Own},
		},
		"packages": {files: tree{
			own: podMounting("/etc/a", "/etc/b"), "/etc/a": "", "/etc/b": "edited",
			"/var/lib/dpkg/status": fmt.Sprintf(" ROOT/etc/a %x\n ROOT/etc/b %[1]x\n",
				md5.Sum(nil)), //nolint:gosec // as dpkg
		}, want: set{own: Own, "/etc/a": Default, "/etc/b": Own}},
		"pod of the image":        {files: tree{own: podMounting("/etc/a"), "/etc/a": "", stamp: "last"}},
		"old pod without a stamp": {files: tree{own: "", "/etc/machine-id": "last"}, want: set{own: Default}},
		"installer's clock":       {files: tree{own: "", stamp: "last"}, earlier: set{own: Own}, want: set{own: Own}},
		"before the join":         {files: tree{"/a": ""}, earlier: set{"/a": Own, "/gone": Own}, want: set{"/a": Own}},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			sh := newShell(t, tt.files)

			found, err := sh.find(t.Context(), Set{Files: tt.earlier})
			require.NoError(t, err)
			require.Equal(t, tt.want, found.Files)

			// A second search, which starts from the first result, finds the same files.
			again, err := sh.find(t.Context(), found)
			require.NoError(t, err)
			require.Empty(t, again.FirstDifference(found))
		})
	}
}

func TestFindRefusesAnIncompleteResponse(t *testing.T) {
	sh := newShell(t, nil)
	sh.cut = "end\n"

	_, err := sh.find(t.Context(), Set{})

	require.ErrorIs(t, err, lifecycle.Precondition)
}
