package fakessh

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
)

// processTable is the process table of all machines.
type processTable struct {
	mu   sync.Mutex
	live map[*fakes.Machine]map[int]bool
}

func newProcessTable() *processTable { return &processTable{live: map[*fakes.Machine]map[int]bool{}} }

func (p *processTable) addProcess(m *fakes.Machine) int {
	pid := fakeaccess.MachineOf(m).NextPID()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.live[m] == nil {
		p.live[m] = map[int]bool{}
	}
	p.live[m][pid] = true
	return pid
}

func (p *processTable) removeProcess(m *fakes.Machine, pid int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.live[m], pid)
}

func (p *processTable) isAlive(m *fakes.Machine, pid int) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.live[m][pid]
}

// shell is a process that runs an interpreter.
type shell struct {
	server  *Server
	machine *fakes.Machine
	system  fakeaccess.Machine // the internals of machine
	boot    context.Context
	pid     int
	umask   atomic.Uint32
}

func (s *Server) newShell(boot context.Context, m *fakes.Machine) *shell {
	sh := &shell{server: s, machine: m, system: fakeaccess.MachineOf(m), boot: boot, pid: s.procs.addProcess(m)}
	sh.umask.Store(0o022)
	return sh
}

// unregisterProcess removes the shell from the process table.
func (sh *shell) unregisterProcess() { sh.server.procs.removeProcess(sh.machine, sh.pid) }

// newChildShell returns a new process that inherits the umask.
func (sh *shell) newChildShell() *shell {
	child := sh.server.newShell(sh.boot, sh.machine)
	child.umask.Store(sh.umask.Load())
	return child
}
