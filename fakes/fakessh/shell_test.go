package fakessh_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
)

// Scripts cannot escape the sandbox. Each case tries to reach a file or a command on the real
// machine that runs this test.
func TestSandboxIsolatesTheHost(t *testing.T) {
	f := newSSHFixture(t, fakes.Layout{Workers: 1})
	outside := t.TempDir()
	canary := filepath.Join(outside, "canary")
	require.NoError(t, os.WriteFile(canary, []byte("real"), 0o755))
	mark := filepath.Join(outside, "mark")
	before, err := os.ReadDir(os.TempDir())
	require.NoError(t, err)

	tests := map[string]struct {
		script string
		stdout string
		status int
	}{
		"read":           {script: "cat " + canary, status: 1},
		"passwd":         {script: "cat /etc/passwd", status: 1},
		"redirect in":    {script: "cat <" + canary, status: 1},
		"short redirect": {script: "echo $(<" + canary + ")"},
		"redirect out":   {script: "echo x >" + mark, status: 1},
		"redirect out tmp": {
			script: "echo x >/tmp/fakessh-canary; cat /tmp/fakessh-canary",
			stdout: "x\n",
		},
		"append":            {script: "echo x >>" + canary, status: 1},
		"exec redirect":     {script: "exec >" + mark + "; true"},
		"run":               {script: canary, status: 127},
		"real command":      {script: "/usr/bin/touch " + mark, status: 127},
		"sh -c":             {script: "/bin/sh -c 'touch " + mark + "'", status: 127},
		"exec":              {script: "exec touch " + mark, status: 127},
		"exec sh":           {script: "exec /bin/bash " + canary, status: 2},
		"eval":              {script: "eval 'touch " + mark + "'", status: 127},
		"eval substitution": {script: "eval 'cat <(touch " + mark + ")'", status: 127},
		"eval in eval":      {script: "eval \"eval 'cat <(touch x)'\"", status: 127},
		"eval out":          {script: "eval 'cat > >(cat)'", status: 127},
		"eval bash test":    {script: "eval '[[ -O / ]]'", status: 127},
		"substitution":      {script: "cat <(echo x)", status: 2},
		"trap":              {script: "trap 'cat <(touch " + mark + ")' EXIT", status: 127},
		"command":           {script: "command touch " + mark, status: 127},
		"command eval":      {script: "command command eval 'cat <(touch x)'", status: 127},
		"builtin":           {script: "builtin eval 'cat <(touch x)'", status: 127},
		"command -v":        {script: "command -v touch; command -v cat", stdout: "/usr/bin/cat\n"},
		"type":              {script: "type touch", status: 127},
		"source":            {script: ". " + canary, status: 127},
		"source bash":       {script: "source " + canary, status: 127},
		"cd":                {script: "cd " + outside + " || cd /root && pwd", stdout: "/root\n"},
		"cd dots":           {script: "cd /root/../../../etc && pwd && cat hostname", stdout: "/etc\nncn-w001\n"},
		"cd -P":             {script: "cd -P ./root && echo $PWD", stdout: "/root\n"},
		"pwd -P":            {script: "pwd -P", status: 64},
		"glob":              {script: "echo " + outside + "/*", stdout: outside + "/*\n"},
		"glob in the fake":  {script: "echo /etc/h*", stdout: "/etc/hostname\n"},
		"test":              {script: "[ -e " + canary + " ] || echo absent", stdout: "absent\n"},
		"test owner":        {script: "[ -O /etc/hostname ]", status: 127},
		"test writable": {
			script: "[ -w " + canary + " ] || [ -x " + canary + " ] || echo no",
			stdout: "no\n",
		},
		"tilde":            {script: "echo ~", stdout: "/root\n"},
		"tilde of another": {script: "echo ~daemon", status: 2},
		"environment": {
			script: "echo \"$USER $HOME ${GOPATH-unset} ${LIFECYCLE_SHARED-unset}\"",
			stdout: "root /root unset unset\n",
		},
		"mapfile":            {script: "mapfile x", status: 127},
		"ulimit":             {script: "ulimit -a", status: 127},
		"alias":              {script: "alias x=touch", status: 127},
		"background":         {script: "touch " + mark + " & wait; cat " + canary + " & wait"},
		"pipe":               {script: "echo x | cat >" + mark, status: 1},
		"subshell":           {script: "(cat " + canary + ")", status: 1},
		"function over kill": {script: "f() { cat " + canary + "; }; f", status: 1},
		"tar out":            {script: "tar --create --file=" + mark + " /", status: 64},
		"tar from outside": {
			script: "echo " + strings.TrimPrefix(canary, "/") + " | " +
				"tar --create --file=- --directory=/ --numeric-owner --sparse --format=posix " +
				"--pax-option=delete=atime,delete=ctime,delete=mtime --xattrs '--xattrs-include=*' " +
				"--blocking-factor=128 --sort=name --no-unquote --quoting-style=literal --warning=no-file-ignored " +
				"--exclude=.lifecycle-restore-* --verbatim-files-from -T -",
			stdout: strings.Repeat("\x00", 1024),
			status: 2,
		},
		"newline in the name": {script: "cat '" + canary + "\n'", status: 1},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			res, err := f.runScript(t, tt.script)

			require.Equal(t, tt.status, exitStatusOf(t, err), "stderr: %s", res.Stderr)
			require.Equal(t, tt.stdout, string(res.Stdout), "stderr: %s", res.Stderr)
			require.NotContains(t, string(res.Stdout)+string(res.Stderr), "real")
		})
	}

	left, err := os.ReadDir(outside)
	require.NoError(t, err)
	require.Len(t, left, 1, "a script wrote outside")
	text, err := os.ReadFile(canary)
	require.NoError(t, err)
	require.Equal(t, "real", string(text))

	after, err := os.ReadDir(os.TempDir())
	require.NoError(t, err)
	for _, e := range after {
		require.NotRegexp(t, `^(sh-interp|fakessh)-`, e.Name(), "a script wrote to the real /tmp; before: %v", before)
	}
}

func TestShell(t *testing.T) {
	f := newSSHFixture(t, fakes.Layout{Workers: 1})
	tests := map[string]struct {
		script string
		args   []string
		stdout string
		status int
	}{
		"arguments are data": {
			script: "IFS= read -r a; IFS= read -r b; printf '[%s]' \"$a\" \"$b\"; cat",
			args:   []string{"; rm -rf /", `$(x) "q" 'p' \n *`, "rest"},
			stdout: `[; rm -rf /][$(x) "q" 'p' \n *]` + "rest\n",
		},
		"status": {script: "exit 7", status: 7},
		"child has exported variables": {
			script: `a=1 b=2; export a; sh -c 'echo "$a,$b"'`,
			stdout: "1,\n",
		},
		"errexit":        {script: "set -e; false; echo not here", status: 1},
		"syntax error":   {script: "if then", status: 2},
		"unset variable": {script: "set -u; echo $nothing; echo not here", status: 1},
		"umask":          {script: "umask; umask 077; echo x >/tmp/f; mkdir /tmp/d; umask", stdout: "0022\n0077\n"},
		"own pid lives": {
			script: "kill -0 $$ && echo alive; kill -0 1 || echo none",
			stdout: "alive\nnone\n",
		},
		"own pid in eval": {script: `a=$$; eval 'b=$$'; [ "$a" = "$b" ] && echo same`, stdout: "same\n"},
		"pid of a finished sh": {
			script: "echo 'echo $$' >/tmp/p; pid=$(sh /tmp/p); [ $pid != $$ ] && ! kill -0 $pid 2>/dev/null && echo gone",
			stdout: "gone\n",
		},
		"sh has arguments": {
			script: "printf 'echo \"$0|$1|$2|$#\"\\n' >/tmp/a; sh /tmp/a -x 'b c'",
			stdout: "/tmp/a|-x|b c|2\n",
		},
		"sort tr grep": {
			script: "printf 'b\\na\\nb\\n' | sort -u | tr '\\n' ' '; printf 'disk\\npart  \\nlvm\\n' | grep -v -e '^disk *$' " +
				"-e '^part *$'; printf 'a b\\n' | tr -d ' \\n'",
			stdout: "a b lvm\nab",
		},
		"mv and rm": {
			script: "mkdir -p /tmp/x/y; echo 1 >/tmp/x/y/f; mv /tmp/x /tmp/z; cat /tmp/z/y/f; rm -rf /tmp/z; [ -e /tmp/z ] " +
				"|| echo gone",
			stdout: "1\ngone\n",
		},
		"mkdir is a lock": {
			script: "mkdir /tmp/l && echo first; mkdir /tmp/l 2>/dev/null || echo second",
			stdout: "first\nsecond\n",
		},
		"escaped sum": {
			script: "echo x >'/tmp/b\\s'; sum=$(sha256sum '/tmp/b\\s'); echo \"${sum%%[0-9a-f]*}\"; sha256sum </dev/null",
			stdout: "\\\ne3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855  -\n",
		},
		"lsblk": {
			script: "lsblk --noheadings --list --paths --output NAME /dev/sdc | sort -r; lsblk --noheadings --list --output " +
				"TYPE /dev/sdc; lsblk --noheadings --list --output MOUNTPOINT /dev/sda1",
			stdout: "/dev/sdc3\n/dev/sdc2\n/dev/sdc1\n/dev/sdc\ndisk\npart\npart\npart\n\n/metal/recovery\n",
		},
		"wipefs refuses": {
			script: "wipefs --all /dev/sdc 2>&1; wipefs --no-act /dev/sda",
			stdout: "wipefs: error: /dev/sdc: probing initialization failed: Device or resource busy\nDEVICE OFFSET TYPE " +
				"UUID LABEL\nsda    0x200  gpt\n",
		},
		"perl probes for exclusive use": {
			script: "set -- -MFcntl -e 'sysopen(my $f, $ARGV[0], O_RDONLY | O_EXCL) or die \"$ARGV[0]: $!\\n\"'; perl \"$@\" " +
				"/dev/sdc 2>&1; echo $?; perl \"$@\" /dev/sdx 2>&1; echo $?; perl \"$1\" -e 'unlink' " +
				"/dev/sdc 2>/dev/null",
			stdout: "/dev/sdc: Device or resource busy\n16\n/dev/sdx: No such file or directory\n2\n",
			status: 64,
		},
		"wipefs --backup":    {script: "wipefs --all --backup /dev/sdc", status: 64},
		"unsupported option": {script: "lsblk --fs", status: 64},
		"here-document":      {script: "cat <<'E'\n$x `y` $$\nE\n", stdout: "$x `y` $$\n"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			res, err := f.runScript(t, tt.script, tt.args...)

			require.Equal(t, tt.status, exitStatusOf(t, err), "stderr: %s", res.Stderr)
			require.Empty(t, cmp.Diff(tt.stdout, string(res.Stdout)), "stderr: %s", res.Stderr)
		})
	}

	// The case "umask" has created these files.
	file, err := f.cluster.Machine("ncn-w001").Stat("/tmp/f")
	require.NoError(t, err)
	require.Equal(t, "-rw-------", file.Mode.String())
	dir, err := f.cluster.Machine("ncn-w001").Stat("/tmp/d")
	require.NoError(t, err)
	require.Equal(t, "drwx------", dir.Mode.String())
}
