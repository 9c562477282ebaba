package docstest_test

import (
	"bytes"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// shell runs the commands of one page.
type shell struct {
	t             *testing.T
	dir           string
	env           []string
	substitutions []string // pairs of text in the page and its replacement
	stops         []func() // of the running servers, oldest first
}

func (s *shell) substitute(text string) string {
	return strings.NewReplacer(s.substitutions...).Replace(text)
}

func (s *shell) stopServers() {
	for _, stop := range slices.Backward(s.stops) {
		stop()
	}
}

// runBlock checks a fenced block whose first line is info.
func (s *shell) runBlock(info, body string) {
	switch info {
	case "sh":
		for _, command := range splitCommands(body) {
			s.checkUsage(command)
		}
	case "console":
		for _, e := range splitExchanges(body) {
			s.checkUsage(e.command)
		}
	case "sh lab":
		for _, command := range splitCommands(body) {
			s.enter(command)
		}
	case "console lab":
		for _, e := range splitExchanges(body) {
			s.replay(e)
		}
	}
}

// checkUsage fails if a command line of ncnctl has an unknown command or flag.
func (s *shell) checkUsage(command string) {
	if args, ok := strings.CutPrefix(command, "ncnctl "); ok {
		args = regexp.MustCompile(` (\||>|&&)|;`).Split(args, 2)[0] // nothing else may run
		s.run("ncnctl " + args + " --help")
	}
}

// enter runs a command as a reader would. A server keeps running until the end of the page.
func (s *shell) enter(command string) {
	command = s.substitute(command)
	words := strings.Fields(command)
	switch program := words[0]; {
	case command == installCommand:
	case program == "cd":
		s.dir = words[1]
	case program == "export":
		s.env = append(s.env, words[1:]...)
	case program == "lab" && strings.HasPrefix(words[1], "--"):
		s.start(command+" --speed 300", `The lab is up`)
	case strings.HasPrefix(command, "ncnctl bootsrv serve"):
		url := s.start(command+" --listen 127.0.0.1:0", `http://127\.0\.0\.1:\d+\s`)
		s.substitutions = append(s.substitutions, "http://127.0.0.1:8080", strings.TrimSpace(url))
	case command == "go run ./examples/server": // after Ctrl-C, "go run" would hide the exit status
		server := filepath.Join(s.t.TempDir(), "server")
		s.run("go build -o " + server + " ./examples/server")
		url := s.start(server+" -listen 127.0.0.1:0", `http://127\.0\.0\.1:\d+\s`)
		s.substitutions = append(s.substitutions, "http://127.0.0.1:8080", strings.TrimSpace(url))
	case program == "lifecycle-server":
		s.startRESTServer(command, words[len(words)-1])
	case slices.Contains([]string{"kubectl", "curl"}, program) && !isInstalled(program):
		s.t.Logf("skipped, because %s is not installed: %s", program, command)
	default:
		s.run(command)
	}
}

// startRESTServer moves the listeners in the server's file to free ports, and starts the server.
func (s *shell) startRESTServer(command, file string) {
	if !filepath.IsAbs(file) {
		file = filepath.Join(s.dir, file)
	}
	config, err := os.ReadFile(file)
	require.NoError(s.t, err)
	fixed := regexp.MustCompile(`127\.0\.0\.1:808[01]\b`)
	addresses := fixed.FindAllString(string(config), -1)
	require.NoError(s.t, os.WriteFile(file, fixed.ReplaceAll(config, []byte("127.0.0.1:0")), 0o600))

	const serving = `"msg":"serving","url":"http://([^"]+)"(?s:.*?)`
	log := s.start(command, strings.Repeat(serving, len(addresses)))
	for i, found := range regexp.MustCompile(serving).FindAllStringSubmatch(log, -1) {
		s.substitutions = append(s.substitutions, addresses[i], found[1])
	}
}

func isInstalled(program string) bool {
	_, err := exec.LookPath(program)
	return err == nil
}

func (s *shell) newCommand(ctx context.Context, command string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "bash", "-c", command)
	cmd.Dir = s.dir
	cmd.Env = s.env
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // a signal must reach the program that "go run" starts
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = 10 * time.Second
	return cmd
}

var confirmationHint = regexp.MustCompile(`\nNext, run:\n.*( --confirm \S+)\n`)

// run runs a command to its end. A command that asks for confirmation is repeated with the
// response.
func (s *shell) run(command string) {
	ctx, cancel := context.WithTimeout(s.t.Context(), commandTimeout)
	defer cancel()

	began := time.Now()
	out, err := s.newCommand(ctx, command).CombinedOutput()
	if hint := confirmationHint.FindSubmatch(out); err != nil && hint != nil {
		out, err = s.newCommand(ctx, command+string(hint[1])).CombinedOutput()
	}
	require.NoError(s.t, err, "%s\n%s", command, out)
	s.t.Logf("%5.1fs %s", time.Since(began).Seconds(), command)
}

// start starts a server, and waits until its output matches readyPattern.
func (s *shell) start(command, readyPattern string) (match string) {
	cmd := s.newCommand(s.t.Context(), command)
	out := &syncBuffer{}
	cmd.Stdout, cmd.Stderr = out, out
	require.NoError(s.t, cmd.Start())
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()

	ready := regexp.MustCompile(readyPattern)
	for end := time.Now().Add(commandTimeout); !ready.MatchString(out.String()); time.Sleep(20 * time.Millisecond) {
		select {
		case err := <-ended:
			require.Fail(s.t, "the server exited", "%s: %v\n%s", command, err, out)
		default:
		}
		require.True(s.t, time.Now().Before(end), "%s\n%s", command, out)
	}

	s.stops = append(s.stops, func() {
		require.NoError(s.t, syscall.Kill(-cmd.Process.Pid, syscall.SIGINT))
		require.NoError(s.t, <-ended, "%s\n%s", command, out)
	})
	return ready.FindString(out.String())
}

// syncBuffer collects the output of a running program.
type syncBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (b *syncBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *syncBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}
