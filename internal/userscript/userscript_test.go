package userscript_test

import (
	"context"
	"crypto/rand"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/envelope"
	"github.com/ncnkit/lifecycle/internal/userscript"
)

func lookPath(t *testing.T, program string) string {
	path, err := exec.LookPath(program)
	if err != nil {
		t.Skipf("SKIPPED %s: it is not installed", program)
	}
	return path
}

// runCommand returns the standard output and the exit status of a program.
func runCommand(t *testing.T, input string, argv ...string) (string, int) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Dir, cmd.Stdin, cmd.Stderr = t.TempDir(), strings.NewReader(input), t.Output()

	out, _ := cmd.Output()
	require.NotNil(t, cmd.ProcessState, "%s did not start", argv[0])
	return string(out), cmd.ProcessState.ExitCode()
}

// forEachSh runs a test on machines whose sh is dash, bash and BusyBox.
func forEachSh(t *testing.T, test func(t *testing.T)) {
	for _, shell := range []string{"dash", "bash", "busybox"} {
		t.Run(shell, func(t *testing.T) {
			bin := t.TempDir()
			require.NoError(t, os.Symlink(lookPath(t, shell), filepath.Join(bin, "sh")))
			t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
			test(t)
		})
	}
}

func TestNoVariantOfAScriptIsMisread(t *testing.T) {
	lookPath(t, "pgrep")
	const sample = "read -r line\nprintf '%s|' \"$line\" 'a\\nb\\c' \\\n  größer\ntest -e missing\n"
	const printed = `k=\n|a\nb\c|größer|`
	missing := rand.Text()
	tests := map[string]struct {
		script, prelude, want string
		status                int
	}{
		"plain":             {script: sample, want: printed, status: 1},
		"no final newline":  {script: strings.TrimSpace(sample), want: printed, status: 1},
		"CRLF":              {script: strings.ReplaceAll(sample, "\n", "\r\n"), want: printed, status: 1},
		"converted twice":   {script: strings.ReplaceAll(sample, "\n", "\r\r\n"), want: printed, status: 1},
		"CRLF and #!":       {script: "#!/bin/bash\r\necho a\r\nexit 3\r", want: "a\n", status: 3},
		"byte order mark":   {script: "\ufeff#!/bin/sh\nfalse\n" + sample, want: printed, status: 1},
		"UTF-16":            {script: "\xff\xfee\x00x\x00i\x00t\x00 \x003\x00\r\x00\n\x00", status: 3},
		"quoted CR":         {script: "printf 'a\rb' | tr -d \"\r\"", want: "ab"},
		"final backslash":   {script: "echo a \\\n", want: "a\n"},
		"first error":       {script: "false\necho on", status: 1},
		"input":             {script: "cat; echo ${_text-clean}", want: "k=\\n\nclean\n"},
		"input with #!":     {script: "#!/bin/sh\ncat", want: "k=\\n\n"},
		"input under bash":  {script: "true &>/dev/null; cat", want: "k=\\n\n"},
		"not a shell":       {script: "#!/usr/bin/env cat\n&>", prelude: "x; ", want: "#!/usr/bin/env cat\n&>\n"},
		"prelude":           {script: "#!/bin/bash\nfalse\ntrue", prelude: userscript.StopOnError, status: 1},
		"pgrep":             {script: "pgrep -f " + missing, status: 1},
		"pgrep with #!":     {script: "#!/bin/sh\npgrep -f " + missing, status: 1},
		"pgrep and &>":      {script: "pgrep -f " + missing + " &>/dev/null", status: 1},
		"&> and a success":  {script: "echo hidden &>/dev/null; echo -n shown", want: "shown"},
		"&> with #!/bin/sh": {script: "#!/bin/sh\nfalse &>/dev/null", status: 1},
		"&> with sh -e":     {script: "#! /usr/bin/env sh -e\nfalse &>/dev/null\ntrue", status: 1},
		"[[":                {script: "if [[ a = a ]]; then exit 3; fi", status: 3},
		"test ==":           {script: "if test a == a; then exit 3; fi", status: 3},
		"==":                {script: "if [ a == a ]; then exit 3; fi", status: 3},
	}

	forEachSh(t, func(t *testing.T) {
		for name, tt := range tests {
			t.Run(name, func(t *testing.T) {
				input := userscript.Encode(tt.script, tt.prelude) + "\nk=\\n\n"

				out, status := runCommand(t, input, "sh", "-c", userscript.Read+userscript.Run)

				require.NoError(t, userscript.Check(tt.script))
				require.Equal(t, tt.want, out)
				require.Equal(t, tt.status, status)
			})
		}
	})
}

func TestScriptForDashKeepsItsMeaningUnderBash(t *testing.T) {
	const script = "# no &> here\necho 'a\\tb'\nif (( 2 > 1 )); then x=$(false; echo on); fi\necho $x"

	out, status := runCommand(t, userscript.Encode(script, "")+"\n",
		lookPath(t, "dash"), "-c", userscript.Read+userscript.Run)

	require.Equal(t, "a\tb\n", out)
	require.Equal(t, 1, status)
}

func TestIncompleteScriptDoesNotRun(t *testing.T) {
	forEachSh(t, func(t *testing.T) {
		out, status := runCommand(t, "echo half", "sh", "-c", userscript.Read+userscript.Run)

		require.Empty(t, out)
		require.Equal(t, 126, status)
	})
}

func TestInvisibleCharactersAreRefused(t *testing.T) {
	for _, script := range []string{"# check\rexit 1\r", "true\nexit\r1", "e\x00x\x00i\x00t\x00"} {
		t.Run(strings.ReplaceAll(script, "\x00", "0"), func(t *testing.T) {
			err := userscript.Check("true", script)

			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorContains(t, err, "carriage return or NUL")
		})
	}
}

// The shell would not find the command, and "!" would turn that into a success.
func TestNoBreakSpaceIsRefusedInACommand(t *testing.T) {
	require.ErrorContains(t, userscript.Check("cd /\n! test\u00a0-e busy"), "no-break space")
	require.NoError(t, userscript.Check("echo '5\u00a0GB' # 5\u00a0GB"))
}

// sudo closes all descriptors but the standard ones, and stays in the process list.
func TestScriptUnderSudoAndAnyLoginShell(t *testing.T) {
	lookPath(t, "pgrep")
	if _, status := runCommand(t, "", lookPath(t, "sudo"), "-n", "true"); status != 0 {
		t.Skip("SKIPPED sudo: it needs a password")
	}
	commandLine := "sudo -n -H " + envelope.CommandLine(userscript.Read+userscript.Run)

	for _, login := range []string{"sh", "bash", "zsh", "fish", "tcsh"} {
		for _, first := range []string{"# plain", "#!/bin/sh", "true &>/dev/null"} {
			t.Run(login+" "+first, func(t *testing.T) {
				id := envelope.NewID()
				input := id.Header() + userscript.Encode(first+"\ncat\npgrep -f "+rand.Text(), "") + "\nk=v\n"

				out, _ := runCommand(t, input, lookPath(t, login), "-c", commandLine)

				require.Contains(t, out, id.Marker()+"k=v\n"+id.Trailer(1))
			})
		}
	}
}
