package fakessh

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle/internal/envelope"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/fakemodel/wirelog"
)

// ExecInPod runs a command of package ncn/podrun on a node. Use it as the Exec of a
// fakekube.Config. It simulates the shell that podrun starts in its pod, and refuses all other
// programs. Events and injected faults use the command's own name, and events have no text.
//
// It closes stdin. An error means that there is no exit status, because the machine is down, or a
// fault has refused the command or cut its connection.
func (s *Server) ExecInPod(
	ctx context.Context, node string, argv []string, stdin io.ReadCloser, stdout, stderr io.Writer,
) (status int, err error) {
	defer stdin.Close()
	if !slices.Contains(argv, "nsenter") {
		return 0, errors.New("fakessh imitates only the program of package podrun")
	}
	release, ok := s.holdOpenUntilReleased()
	if !ok {
		return 0, errNoExitStatus
	}
	defer release()
	m := s.cfg.Cluster.Machine(node)
	if m == nil {
		return 0, errNoExitStatus
	}
	boot, up := s.currentBoot(m)
	if !up {
		return 0, errNoExitStatus
	}

	alive, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(boot.ctx, func() { cancel(); _ = stdin.Close() })()

	input := bufio.NewReader(stdin)
	exec := &execRequest{
		conn:  &conn{server: s, node: node, machine: m, boot: boot, alive: alive},
		stdin: input, stdout: stdout, stderr: stderr,
	}
	exec.reply = func(isAccepted bool) {
		if isAccepted {
			fmt.Fprintf(stdout, "ready %s %d\n", m.BootID(), fakeaccess.MachineOf(m).NextPID())
			exec.text, exec.hasEnvelope = readScript(input)
		}
	}

	status, _ = exec.runAndReport(wirelog.SSHEvent{Node: node, Name: argv[len(argv)-1]})
	if status == noExitStatus {
		return 0, errNoExitStatus
	}
	return status, nil
}

var errNoExitStatus = errors.New("the connection to the container has ended")

// readScript returns the script in the first line. Like podrun's shell, it runs no partial line.
func readScript(input *bufio.Reader) (script string, hasEnvelope bool) {
	line, err := input.ReadString('\n')
	script, ok := envelope.ParseCommandLine(strings.TrimSuffix(line, "\n"))
	if err != nil || !ok {
		return "exit 1", false
	}
	return script, true
}
