package restic_test

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

var (
	rounds     = flag.Int("bench.rounds", 1, "how often each row is measured")
	percent    = flag.Int("restic.percent", 100, "size of the data, in percent of the full size")
	ncnctlPath = flag.String("restic.ncnctl", "", "absolute path of an ncnctl to measure instead of this tree's")
)

// row is a set of files, and what happens to them between the backup and the restore.
type row struct {
	name     string
	write    func(t *testing.T, dir string)
	damage   func(t *testing.T, dir string)
	isSparse bool
	// hasChanges marks a restore over files. ncnctl saves them first, so restic backs up again.
	hasChanges bool
}

// tool is a backup program with an empty store.
type tool interface {
	backUp(t *testing.T) cpuTime // includes reading the backup back
	restore(t *testing.T) cpuTime
}

// TestCPUTime backs up and restores each row with restic, which always encrypts, and with ncnctl,
// without and with encryption.
func TestCPUTime(t *testing.T) {
	if testing.Short() {
		t.Skip("SKIPPED restic: this is a benchmark")
	}
	if os.Geteuid() != 0 {
		t.Skip("SKIPPED restic: sshd and its namespaces need root")
	}
	require.Positive(t, *rounds, "-bench.rounds")
	require.Positive(t, *percent, "-restic.percent")
	programs := findPrograms(t)
	kubeconfig := startLab(t, programs.lab)
	t.Logf("CPU time: %d%% of the full size; %s", *percent, strings.TrimSpace(run(t, programs.restic, "version")))

	for _, r := range []row{
		{name: "512MiB", write: writeLargeFiles, damage: emptyDir},
		{name: "50000-files", write: writeSmallFiles(50_000), damage: emptyDir},
		{name: "5000-changed", write: writeSmallFiles(5_000), damage: changeFiles, hasChanges: true},
		{name: "50000-changed", write: writeSmallFiles(50_000), damage: changeFiles, hasChanges: true},
		{name: "sparse-2GiB", write: writeSparseFile, damage: emptyDir, isSparse: true},
	} {
		t.Run(r.name, func(t *testing.T) { r.compare(t, programs, kubeconfig) })
	}
}

func (r row) compare(t *testing.T, programs programs, kubeconfig string) {
	if r.isSparse && !strings.Contains(run(t, programs.restic, "restore", "--help"), "--sparse") {
		t.Skip("SKIPPED sparse file: this restic has no --sparse; run internal/test/bench/install.sh with micromamba")
	}
	n := startNode(t)
	r.write(t, n.dataDir())
	want := readTree(t, n.dataDir())

	// The tools take turns, so that a change in the machine's load affects all of them.
	var peer, plain, encrypted results
	for range *rounds {
		peer.add(t, r, n, want, newRestic(t, programs, n, r.isSparse))
		plain.add(t, r, n, want, newNcnctl(t, programs, n, kubeconfig, false))
		encrypted.add(t, r, n, want, newNcnctl(t, programs, n, kubeconfig, true))
	}

	t.Logf("CPU time: %s, backup: %s", r.name, formatComparison(peer.backups, plain.backups, encrypted.backups))
	t.Logf("CPU time: %s, restore: %s", r.name, formatComparison(peer.restores, plain.restores, encrypted.restores))
	if r.hasChanges {
		t.Logf("CPU time: %s, restore against backup and restore: %s",
			r.name, formatComparison(peer.savesAndRestores, plain.restores, encrypted.restores))
	}
	if r.isSparse {
		t.Logf("CPU time: %s, MiB on disk after the restore: plain %d, encrypted %d, restic %d",
			r.name, plain.allocated/mib, encrypted.allocated/mib, peer.allocated/mib)
	}
}

// results has the measurements of one tool.
type results struct {
	backups, restores []cpuTime
	savesAndRestores  []cpuTime // restores, with restic's backup of the changed files
	allocated         int64     // bytes on disk after the last restore
}

// add measures one backup and one restore, and checks that the files are back.
func (all *results) add(t *testing.T, r row, n *node, want tree, program tool) {
	t.Helper()
	all.backups = append(all.backups, program.backUp(t))
	r.damage(t, n.dataDir())
	var saved cpuTime
	if peer, ok := program.(restic); ok && r.hasChanges {
		saved = peer.saveChanges(t)
	}
	restored := program.restore(t)
	all.restores = append(all.restores, restored)
	all.savesAndRestores = append(all.savesAndRestores, saved.plus(restored))

	got := readTree(t, n.dataDir())
	require.Empty(t, got.firstDifference(want), "after the restore by %T", program)
	all.allocated = got.allocated
}

// cpuTime is user and system time at both ends of the SSH connections.
type cpuTime struct{ client, sshd time.Duration }

func (c cpuTime) total() time.Duration { return c.client + c.sshd }

func (c cpuTime) plus(other cpuTime) cpuTime {
	return cpuTime{c.client + other.client, c.sshd + other.sshd}
}

func median(all []cpuTime) cpuTime {
	sorted := slices.SortedFunc(slices.Values(all), func(a, b cpuTime) int { return int(a.total() - b.total()) })
	return sorted[len(sorted)/2]
}

func formatComparison(peer, plain, encrypted []cpuTime) string {
	base := median(peer).total().Seconds()
	format := func(c cpuTime) string {
		return fmt.Sprintf("%.2f of restic's (controller %.2f s, node %.2f s)",
			c.total().Seconds()/base, c.client.Seconds(), c.sshd.Seconds())
	}
	return fmt.Sprintf("plain %s; encrypted %s; restic %.2f s", format(median(plain)), format(median(encrypted)), base)
}

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	return string(text)
}
