package clustertest

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

type process struct {
	cmd   *exec.Cmd
	log   string // file with the output
	ended chan struct{}
}

// startProcess runs a program until the end of the test. A failed test shows the end of the output.
func (c *cluster) startProcess(t *testing.T, program string, args ...string) *process {
	log, err := os.CreateTemp(c.dir, filepath.Base(program)+"-*.log")
	require.NoError(t, err)
	defer log.Close()

	p := &process{cmd: exec.Command(program, args...), log: log.Name(), ended: make(chan struct{})}
	p.cmd.Dir = c.dir
	p.cmd.Stdout = log
	p.cmd.Stderr = log
	require.NoError(t, p.cmd.Start())
	go func() {
		p.cmd.Wait()
		close(p.ended)
	}()

	t.Cleanup(func() {
		p.kill()
		if text := readFile(t, p.log); t.Failed() {
			t.Logf("%s %.20s:\n%s", filepath.Base(program), strings.Join(args, " "), text[max(0, len(text)-1000):])
		}
	})
	return p
}

// runProgram runs a program in the test's directory, and returns its output.
func (c *cluster) runProgram(t *testing.T, input, program string, args ...string) string {
	var stderr strings.Builder
	cmd := exec.CommandContext(c.ctx, program, args...)
	cmd.Dir = c.dir
	cmd.Stdin = strings.NewReader(input)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	require.NoError(t, err, "%s: %s%s", cmd, out, &stderr)
	return string(out)
}

func (p *process) kill() {
	p.cmd.Process.Kill()
	<-p.ended
}

func (p *process) hasEnded() bool {
	select {
	case <-p.ended:
		return true
	default:
		return false
	}
}
