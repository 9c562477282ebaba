package fakes

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"path"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// runActionScript simulates ncn/internal/script/run.sh around a test's script. A script that
// returns Unknown has lost its connection: if the machine went down meanwhile, the shutdown has
// ended the script with SIGTERM. The caller holds the lock.
func (m *Machine) runActionScript(script CommandFunc, args []string, stdin io.Reader) error {
	input, _ := io.ReadAll(stdin)
	record := strings.TrimSpace(string(input))
	if m.files[record] != nil {
		return &exitError{1}
	}

	boot := m.bootID
	m.putFile(record+"/started", boot, 0o644)
	status := 1 // if the handler does not return, as after t.Fatal
	defer func() { m.putFile(record+"/status", strconv.Itoa(status), 0o644) }()

	var output bytes.Buffer
	err := func() error {
		m.cluster.mu.Unlock()
		defer m.cluster.mu.Lock()
		return script(m, args, stdin, &output, &output)
	}()

	status = 0
	switch exit, exited := errors.AsType[*lifecycle.ExitError](err); {
	case exited:
		status = exit.Status
		output.WriteString(exit.Stderr)
	case errors.Is(err, lifecycle.Unknown):
		if !m.up || m.bootID != boot {
			status = 128 + 15 // killed by SIGTERM
		}
	case err != nil:
		status = 1
		output.WriteString(err.Error())
	}
	m.putFile(record+"/output", output.String(), 0o644)
	return err
}

// printActionStatus simulates ncn/internal/script/status.sh.
func (m *Machine) printActionStatus(dir, key, tailBytes string, stdout io.Writer) {
	running := false
	for _, name := range m.filesUnder(dir) {
		hasStartedInThisBoot := path.Base(name) == "started" && string(m.files[name].Data) == m.bootID
		if hasStartedInThisBoot && m.files[path.Dir(name)+"/status"] == nil {
			running = true
		}
	}

	read := func(number int, file string) string {
		data, _ := m.readFile(fmt.Sprintf("%s/%s.%d/%s", dir, key, number, file))
		return string(data)
	}
	last := 0
	for read(last+1, "started") != "" {
		last++
	}

	hasRebooted := last > 0 && read(last, "started") != m.bootID
	fmt.Fprintln(stdout, running, last, cmp.Or(read(last, "status"), "-1"), hasRebooted)
	output := read(last, "output")
	tail, _ := strconv.Atoi(tailBytes)
	fmt.Fprint(stdout, output[max(0, len(output)-tail):])
}
