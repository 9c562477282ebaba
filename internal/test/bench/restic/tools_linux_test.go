package restic_test

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/dirstore"
)

const siteFile = `cluster: bench
kubeconfig: %q
ssh: {key: %q, knownHosts: %q}
journal: journal
backups: store
archive: {paths: {worker: [` + dataPath + `]}}
inventory: file
nodes: {` + nodeName + `: {role: worker, addr: %q}}
installer: {commands: {arm: ["true"], status: [echo, disarmed], disarm: ["true"]}, join: self}
`

// ncnctl is a controller with a new journal and a new store.
type ncnctl struct {
	program, dir string
	node         *node
	store        backup.Store
	isEncrypted  bool
}

func newNcnctl(t *testing.T, programs programs, n *node, kubeconfig string, isEncrypted bool) ncnctl {
	t.Helper()
	dir := t.TempDir()
	store := dirstore.New(dirstore.Config{Dir: dir + "/store"})
	_, err := backup.InitStore(t.Context(), store) // unlike `ncnctl init-store`, this never adds a key
	require.NoError(t, err)
	require.NoError(t, os.RemoveAll(n.root+"/var/lib/lifecycle")) // refers to the previous store

	site := fmt.Sprintf(siteFile, kubeconfig, n.key, n.knownHosts, n.addr)
	if isEncrypted {
		key := dir + "/age.key"
		run(t, programs.ageKeygen, "-o", key)
		writeFile(t, dir+"/credentials.json", fmt.Sprintf(`{"age": {"password": %q}}`, readFile(t, key)))
		recipient := strings.TrimSpace(run(t, programs.ageKeygen, "-y", key))
		site += "credentials: credentials.json\nencrypt: {recipients: [" + recipient + "]}\n"
	}
	writeFile(t, dir+"/site.yaml", site)
	return ncnctl{program: programs.ncnctl, dir: dir, node: n, store: store, isEncrypted: isEncrypted}
}

func (c ncnctl) command(t *testing.T, args ...string) *exec.Cmd {
	cmd := newCommand(t, c.program, args...)
	cmd.Env = append(newEnv(c.dir), "NCNCTL_SITE="+c.dir+"/site.yaml")
	return cmd
}

func (c ncnctl) backUp(t *testing.T) cpuTime {
	used := c.node.measure(t, c.command(t, "backup", nodeName))

	latest, err := backup.Latest(t.Context(), c.store, nodeName)
	require.NoError(t, err)
	manifest := readFile(t, c.dir+"/store/"+latest.Prefix+"/manifest.json")
	require.Equal(t, c.isEncrypted, strings.Contains(manifest, `"sealed":`), "whether the backup is encrypted")
	return used
}

func (c ncnctl) restore(t *testing.T) cpuTime {
	used := c.node.measure(t, c.command(t, "restore", nodeName, "--confirm", nodeName))
	require.NoError(t, os.RemoveAll(c.dir+"/store")) // each round needs up to 1 GiB
	return used
}

// restic is restic with a new repository on the node, and a new cache.
type restic struct {
	program, dir string
	sftpCommand  string
	node         *node
	isSparse     bool
}

const repositoryPath = "/srv/repository" // on the node

func newRestic(t *testing.T, programs programs, n *node, isSparse bool) restic {
	t.Helper()
	host, port, _ := net.SplitHostPort(n.addr)
	// The cipher is the one that ncnctl negotiates. OpenSSH's default needs more CPU time.
	sftp := fmt.Sprintf("%s -F none -c aes128-gcm@openssh.com -i %s -o IdentitiesOnly=yes -o BatchMode=yes "+
		"-o UserKnownHostsFile=%s -p %s root@%s -s sftp", programs.ssh, n.key, n.knownHosts, port, host)
	r := restic{program: programs.restic, dir: t.TempDir(), sftpCommand: sftp, node: n, isSparse: isSparse}
	runCommand(t, r.command(t, "init"))
	return r
}

// command runs in the parent of the data, so that snapshots contain no directories above it.
func (r restic) command(t *testing.T, args ...string) *exec.Cmd {
	cmd := newCommand(t, r.program, append(args, "--quiet", "--option", "sftp.command="+r.sftpCommand)...)
	cmd.Dir = r.node.dataDir() + "/.."
	cmd.Env = append(newEnv(r.dir), "RESTIC_PASSWORD=bench", "RESTIC_REPOSITORY=sftp:127.0.0.1:"+repositoryPath)
	return cmd
}

func (r restic) backUp(t *testing.T) cpuTime {
	return r.node.measure(t, r.command(t, "backup", "data", "--tag", "first"), r.command(t, "check", "--read-data"))
}

// saveChanges takes a second snapshot, without reading it back.
func (r restic) saveChanges(t *testing.T) cpuTime {
	return r.node.measure(t, r.command(t, "backup", "data"))
}

func (r restic) restore(t *testing.T) cpuTime {
	args := []string{"restore", "latest", "--tag", "first", "--verify", "--target", "."}
	if r.isSparse {
		args = append(args, "--sparse")
	}
	used := r.node.measure(t, r.command(t, args...))
	require.NoError(t, os.RemoveAll(r.node.root+repositoryPath))
	return used
}

// newEnv returns an environment that keeps caches and temporary files in dir. It leaves out the
// caller's settings, such as GOGC, which would change the figures.
func newEnv(dir string) []string {
	return []string{"PATH=" + os.Getenv("PATH"), "HOME=" + dir, "TMPDIR=" + dir}
}
