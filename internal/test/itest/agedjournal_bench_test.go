package itest_test

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/internal/test/scaletest"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/journal/etcdjournal"
)

var benchNights = flag.Int("journal.nights", 0, "age of the journal that TestAgedJournalCost measures; 0 skips it")

// TestAgedJournalCost measures the CPU time of ncnctl and of scrapes, on a lab of 30 nodes, after
// one night of backups and after many.
func TestAgedJournalCost(t *testing.T) {
	if *benchNights == 0 {
		t.Skip("make -C internal/test bench-journal sets -journal.nights")
	}
	ncnctl := buildCommand(t, "github.com/ncnkit/lifecycle/cmd/ncnctl")
	c := &controllers{
		T: t, dir: t.TempDir(), binary: buildCommand(t, "github.com/ncnkit/lifecycle/cmd/lifecycle-server"),
		client: &http.Client{Timeout: controllerWait, Transport: &http.Transport{DisableKeepAlives: true}},
	}
	var err error
	c.lab, err = lab.Start(t.Context(), lab.Config{Dir: c.dir, Kubeadm: true, Masters: 3, Workers: 27})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.lab.Close()) })
	out, err := exec.Command(ncnctl, "--site", c.lab.SiteFile(), "backup", "--all").CombinedOutput()
	require.NoError(t, err, "%s", out)

	for _, place := range []string{"directory", "etcd"} {
		for _, nights := range []int{1, *benchNights} {
			t.Run(fmt.Sprint(place, "/", nights), func(t *testing.T) {
				c.T = t
				runs, err := scaletest.RepeatNightly(t.Context(), journal.NewDir(c.dir+"/journal"), nights)
				require.NoError(t, err)
				site, config := c.readFile("site.yaml"), c.readFile("server.yaml")
				site["keep"] = "87600h"
				if place == "etcd" {
					delete(site, "journal")
					site["journalEtcd"] = startEtcdWithRuns(t, runs)
				} else {
					dir := t.TempDir()
					require.NoError(t, scaletest.WriteJournal(t.Context(), dir, runs))
					site["journal"] = dir
				}
				config["site"], config["listen"] = "aged.yaml", "127.0.0.1:0"
				c.writeFile("aged.yaml", site)
				c.writeFile("server-0.yaml", config)

				var figures []string
				commands := []string{"nodes", "doctor", "show worker1", "reboot worker1 --dry-run", "uncordon worker1"}
				for _, command := range commands {
					args := append([]string{"--site", filepath.Join(c.dir, "aged.yaml")}, strings.Fields(command)...)
					figures = append(figures, fmt.Sprintf("%s %.2f", command, measureCommand(t, ncnctl, args)))
				}
				c.startServer(0)
				first, later := c.measureScrape(), c.measureScrape()
				t.Logf("aged journal: %s, %d nights, CPU seconds: %s, first scrape %.2f, next scrape %.2f",
					place, nights, strings.Join(figures, ", "), first, later)
			})
		}
	}
}

// startEtcdWithRuns returns the site file's journalEtcd. To save time, a node's older runs get only
// their first and last records, which have the same summary.
func startEtcdWithRuns(t *testing.T, runs [][]journal.Record) map[string]any {
	e := startJournalEtcd(t, buildCommand(t, "./etcdmember"), 1)
	endpoints := []string{e.nodes[0].http}
	j := openJournal(t, etcdjournal.Config{Endpoints: endpoints, Prefix: "/aged/", Lease: longLease, Timeout: patience})

	byTarget := map[string][][]journal.Record{}
	for i, records := range runs {
		plan := records[0].Plan
		if isOld := i < len(runs)-100; isOld && !journal.IsJob(plan.Kind) {
			records = []journal.Record{records[0], records[len(records)-1]}
		}
		byTarget[plan.LeaseTarget()] = append(byTarget[plan.LeaseTarget()], records)
	}

	write := func(target string, records []journal.Record) error {
		lease, err := j.Acquire(t.Context(), target, records[0].Run, "bench")
		for _, record := range records {
			if err == nil {
				err = j.Append(t.Context(), lease, record)
			}
		}
		return errors.Join(err, j.Release(t.Context(), lease))
	}
	var wg sync.WaitGroup
	slots := make(chan struct{}, 64)
	for target, ofTarget := range byTarget {
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			for _, records := range ofTarget {
				if !assert.NoError(t, write(target, records)) {
					return
				}
			}
		})
	}
	wg.Wait()
	return map[string]any{"endpoints": endpoints, "prefix": "/aged/"}
}

// measureCommand returns the median CPU seconds of three runs.
func measureCommand(t *testing.T, program string, args []string) float64 {
	var took []time.Duration
	for range 3 {
		cmd := exec.Command(program, args...)
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", out)
		took = append(took, cmd.ProcessState.UserTime()+cmd.ProcessState.SystemTime())
	}
	slices.Sort(took)
	return took[1].Seconds()
}

// measureScrape returns the CPU seconds that the first server spends on a complete scrape.
func (c *controllers) measureScrape() float64 {
	readSeconds := func() float64 {
		text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", c.servers[0].cmd.Process.Pid))
		require.NoError(c, err)
		var user, system float64
		_, err = fmt.Sscan(strings.Join(strings.Fields(string(text))[13:15], " "), &user, &system)
		require.NoError(c, err)
		return (user + system) / 100 // USER_HZ
	}
	c.waitUntil("the server to be idle, and its gauges to expire", func() bool {
		before := readSeconds()
		time.Sleep(16 * time.Second)
		return readSeconds()-before < 0.2
	})

	before := readSeconds()
	resp, err := c.client.Get(c.urls[0] + "/metrics")
	require.NoError(c, err)
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	require.NoError(c, err)
	require.Contains(c, string(text), "\nlifecycle_nodes_armed 0\n")
	require.NotRegexp(c, `lifecycle_collector_success\S* 0`, string(text))
	return readSeconds() - before
}
