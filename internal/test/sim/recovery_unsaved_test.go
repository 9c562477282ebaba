package sim_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
)

// unsavedFile is a file outside the backup paths, in a directory that no pod or volume mentions.
type unsavedFile struct {
	location, path string
	olderBackups   []string // the backups that existed when the file was written
}

// addUnsavedFiles has its own random source, so that the other events of a seed stay the same.
func (s *sequence) addUnsavedFiles() {
	rng := rand.New(rand.NewPCG(s.seed, 75))
	for range 1 + rng.IntN(4) {
		parent := pickOne(rng, "", "/srv", "/opt", "/home", "/mnt", "/var", "/var/lib", "/usr/local")
		write := writeUnsavedFile(fmt.Sprint(parent, "/app", rng.IntN(3)), pickOne(rng, "/", "/db/", "/a b/.cache/"))
		at := pickOne(rng, 0, rng.IntN(len(s.actions)+1), rng.IntN(len(s.actions)+1))
		s.actions = slices.Insert(s.actions, at, pickOne(rng, write, write, write, onPeer(write)))
	}
}

// writeUnsavedFile also writes to nodes that are drained or partially rebuilt, as a service of the
// host would.
func writeUnsavedFile(location, dir string) action {
	return func(m *nodeModel) {
		if !m.machine.IsUp() {
			return
		}

		f := unsavedFile{location: location, path: location + dir + m.newName("file"), olderBackups: m.listBackups()}
		m.logf("%s: write %s", m.node, f.path)
		m.counts["unsaved files"]++
		m.unsaved = append(m.unsaved, f)

		file := fakes.File{Mode: 0o600, Data: []byte("rows"), ModTime: time.Now()}
		require.NoError(m.t, m.machine.PutFile(f.path, file))
	}
}

// forgetErasedFiles returns the unsaved files that the node has lost since the last call.
func (m *nodeModel) forgetErasedFiles() (erased []unsavedFile) {
	var left []unsavedFile
	for _, f := range m.unsaved {
		if m.isOnNode(f.path, "rows") {
			left = append(left, f)
		} else {
			erased = append(erased, f)
		}
	}
	m.unsaved = left
	return erased
}

// checkUnsavedFiles applies the oracle to the unsaved files after a command. wasDead means that the
// node did not respond, and that the operator has consented to its rebuild.
func (m *nodeModel) checkUnsavedFiles(d decision, wasDead bool) {
	for _, f := range m.forgetErasedFiles() {
		switch {
		case d.accepts("data:" + f.location):
			m.counts["unsaved files that were erased with consent"]++
		case wasDead && d.accepts("data:unknown"):
			m.counts["unsaved files of a dead node without a scan"]++
		case wasDead && !m.hasBackupAfter(f):
			m.counts["unsaved files that were written after a dead node's last backup"]++
		default:
			m.recordViolation("unsaved file lost", "%s has lost %s, and nobody has accepted that", m.node, f.path)
		}
	}
}

// hasBackupAfter ignores the empty backup that the rebuild of a dead node makes. A backup that was
// planned before the file was written counts.
func (m *nodeModel) hasBackupAfter(f unsavedFile) bool {
	return slices.ContainsFunc(m.listBackups(), func(prefix string) bool {
		isOfRestore := strings.HasSuffix(prefix, ".replaced")
		return len(m.sums[prefix]) > 0 && !isOfRestore && !slices.Contains(f.olderBackups, prefix)
	})
}
