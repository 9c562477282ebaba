package hostservice

import (
	"bufio"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// startInMountNamespace runs a script in dir, and leaves its process running. The script can call
// "volume SOURCE TARGET [OPTIONS]" and then "enter", which set up a container as runc does.
func startInMountNamespace(t *testing.T, dir, script string) {
	if exec.CommandContext(t.Context(), "unshare", "--mount", "true").Run() != nil {
		t.Skip("needs permission to mount")
	}

	cmd := exec.CommandContext(t.Context(), "unshare", "--mount", "sh", "-ec", `
		mkdir root; mount -t tmpfs tmpfs root; mkdir root/old
		volume() { [ -e "root$2" ] || mkdir "root$2"; mount --rbind -o "${3:-rw}" "$1" "root$2"; }
		enter() { cd root; PATH=$PATH:/sbin pivot_root . old; }
		`+script+"\necho started; read -r _")
	cmd.Dir, cmd.Stderr = dir, os.Stderr
	_, err := cmd.StdinPipe()
	require.NoError(t, err)
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	_, err = bufio.NewReader(stdout).ReadString('\n')
	require.NoError(t, err)
}

func TestFindUsesReportsWhatContainersWrite(t *testing.T) {
	tests := map[string]struct{ script, want string }{
		"saved path":             {`volume "my db" /data; enter`, "/my db"},
		"subdirectory":           {`volume "my db/base" /data; enter`, "/my db/base"},
		"read-only":              {`volume "my db" /data ro; enter; cd /data; exec 3<table`, ""},
		"parent with open file":  {`volume . "/a b"; enter; exec 3>>"/a b/my db/table"`, "/my db/table"},
		"parent with directory":  {`volume . /srv; enter; cd "/srv/my db"`, "/my db"},
		"idle parent":            {`volume . /srv; enter`, ""},
		"configuration file":     {`touch root/f; volume "my db/table" /f; enter`, ""},
		"written file":           {`touch root/f; volume "my db/table" /f; enter; exec 3>>/f`, "/my db/table"},
		"same name in its image": {`db="$PWD/my db"; mkdir -p "root$db"; enter; cd "$db"`, ""},
		"service with BindPaths": {`volume "my db" /data; exec 3>>root/data/table`, "/my db/table"},
		"idle ReadWritePaths":    {`mount --bind "my db" "my db"`, ""},
		"pod": {`pod=pods/e79aafb3-c3f2-4546-a4ca-1bdc47bb9652
			mkdir -p $pod root/etc; touch $pod/etc-hosts root/etc/hosts
			volume $pod/etc-hosts /etc/hosts; volume "my db" /data; enter`, ""},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			m, root := newLocalMachine(t)
			require.NoError(t, os.MkdirAll(root+"/my db/base", 0o755))
			require.NoError(t, os.WriteFile(root+"/my db/table", nil, 0o600))
			startInMountNamespace(t, root, test.script)

			uses, err := FindUses(t.Context(), m, []string{root + "/my db"})

			require.NoError(t, err)
			var found []string
			for _, u := range uses {
				found = append(found, strings.TrimPrefix(u.Path, root))
			}
			require.Equal(t, test.want, strings.Join(found, ", "))
		})
	}
}

func TestFindUsesNamesTheUnitThatStopsAContainer(t *testing.T) {
	for cgroup, want := range map[string]string{
		"/system.slice/docker-0123456789abcdef.scope":                          "docker.service",
		"/docker/0123456789abcdef":                                             "docker.service",
		"/system.slice/db.service/libpod-payload-0123456789abcdef":             "db.service",
		"/machine.slice/systemd-nspawn@a.service/payload/db.service":           "systemd-nspawn@a.service",
		"/lxc.payload.a/system.slice/db.service":                               "",
		"/user.slice/user@1000.service/user.slice/docker-0123456789abcd.scope": "user@1000.service",
	} {
		t.Run(cgroup, func(t *testing.T) {
			m, root := newLocalMachine(t)
			require.NoError(t, os.WriteFile(root+"/cgroup", []byte("0::"+cgroup+"\n"), 0o600))
			m.Exec = localShell{root: root, replace: []string{`pid "/cgroup"`, `"` + root + `/cgroup"`}}
			startInMountNamespace(t, root, "mkdir db; volume db /data; enter")

			uses, err := FindUses(t.Context(), m, []string{root + "/db"})

			require.NoError(t, err)
			require.Len(t, uses, 1)
			require.Equal(t, want, uses[0].Unit)
		})
	}
}
