// Package metrics exports the state of a site's jobs and nodes to Prometheus.
//
//	collector := metrics.New(site, jobs, log)
//	registry.MustRegister(collector)
//	err := jobs.With(lifecycle.WithObserver(collector.Observe)).Serve(ctx)
//
// The gauges are read from the journal, Kubernetes, BSS and soaking nodes, so all of a site's
// servers report the same values. Step durations cover only the steps that this process ran. Only
// the gauges of locks, soaks, timers and lent pods have node and job labels, and no label
// identifies an operator.
package metrics

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/runquery"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

const (
	maxAge      = 15 * time.Second // bounds the work that scrapes can cause
	readTimeout = 8 * time.Second  // below Prometheus's default scrape timeout of 10 s

	// maxTimerPeriod is the time after which a timer has tried again the nodes that were skipped.
	maxTimerPeriod = 32 * 24 * time.Hour
)

var (
	jobsDesc = prometheus.NewDesc("lifecycle_jobs",
		"Number of jobs in the journal, including deleted jobs until they are pruned.", []string{"kind", "state"}, nil)
	armedDesc = prometheus.NewDesc("lifecycle_nodes_armed",
		"Number of management nodes that will erase their disks at the next boot.", nil, nil)
	needAttentionDesc = prometheus.NewDesc("lifecycle_runs_needing_attention",
		"Number of nodes whose last run ended in the state needs-attention or unknown.", nil, nil)
	failedSoakDesc = prometheus.NewDesc("lifecycle_node_soak_failed",
		"1 for each node that has failed its soak.", []string{"node", "job_id"}, nil)
	lentPodsDesc = prometheus.NewDesc("lifecycle_node_lent_pods",
		"Number of extra pods that a killed drain has left on a node.", []string{"node", "job_id"}, nil)
	lockDesc = prometheus.NewDesc("lifecycle_maintenance_lock_start_time_seconds",
		"Unix time at which a maintenance lock was acquired.", []string{"node", "role", "state", "job_id", "op"}, nil)
	pendingDesc = prometheus.NewDesc("lifecycle_maintenance_lock_pending",
		"1 for each action or check that is pending for a node.", []string{"node", "type", "name"}, nil)
	waitingDesc = prometheus.NewDesc("lifecycle_maintenance_locks_waiting",
		"Number of requests that are waiting for a maintenance lock.", nil, nil)
	timerWaitDesc = prometheus.NewDesc("lifecycle_timer_wait_start_time_seconds",
		"Unix time since which a node has been waiting for a timer.", []string{"timer", "node"}, nil)
	successDesc = prometheus.NewDesc("lifecycle_collector_success",
		"Whether a collector succeeded. A failed collector's gauges are omitted.", []string{"collector"}, nil)
)

// Collector is a [prometheus.Collector]. A Collector is safe for concurrent use.
type Collector struct {
	site      *ncn.Site
	jobs      *job.Service
	log       *slog.Logger
	durations *prometheus.HistogramVec

	mu         sync.Mutex
	gauges     []prometheus.Metric
	lastRead   time.Time
	timerOfJob map[string]string // job ID -> timer name, or "" if no timer started the job

	// harmlessJobs has the end times of failed jobs without a node that needs attention, by job ID.
	harmlessJobs map[string]time.Time
}

// New returns a collector for a site and its jobs. The site must have an inventory and a journal.
// If log is nil, scrape errors are discarded. New does no I/O.
func New(site *ncn.Site, jobs *job.Service, log *slog.Logger) *Collector {
	return &Collector{
		site: site, jobs: jobs, log: cmp.Or(log, slog.New(slog.DiscardHandler)),
		durations: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "lifecycle_step_duration_seconds", Help: "Durations of the steps that this process has run.",
			Buckets: []float64{1, 5, 15, 60, 180, 600, 1800, 3600, 4 * 3600, 24 * 3600},
		}, []string{"step", "outcome"}),
	}
}

// Observe records step durations. Pass it to [lifecycle.WithObserver].
func (c *Collector) Observe(e lifecycle.Event) {
	if e.Type == lifecycle.EventResult {
		c.durations.WithLabelValues(e.Step, string(e.Outcome)).Observe(time.Duration(e.Duration).Seconds())
	}
}

// Describe implements [prometheus.Collector].
func (c *Collector) Describe(out chan<- *prometheus.Desc) {
	c.durations.Describe(out)

	gauges := []*prometheus.Desc{
		jobsDesc, armedDesc, needAttentionDesc, lockDesc, pendingDesc, waitingDesc, timerWaitDesc, successDesc,
		failedSoakDesc, lentPodsDesc,
	}
	for _, d := range gauges {
		out <- d
	}
}

// Collect implements [prometheus.Collector]. The gauges are at most 15 seconds old.
func (c *Collector) Collect(out chan<- prometheus.Metric) {
	c.durations.Collect(out)

	c.mu.Lock()
	if time.Since(c.lastRead) >= maxAge {
		c.gauges = c.readGauges()
		c.lastRead = time.Now()
	}
	gauges := c.gauges
	c.mu.Unlock()

	for _, m := range gauges {
		out <- m
	}
}

func newGauge(d *prometheus.Desc, value int, labels ...string) prometheus.Metric {
	m, err := prometheus.NewConstMetric(d, prometheus.GaugeValue, float64(value), labels...)
	if err != nil {
		return prometheus.NewInvalidMetric(d, err)
	}
	return m
}

// readGauges queries all sources concurrently, so that one that hangs does not use up the timeout
// for the others.
func (c *Collector) readGauges() (all []prometheus.Metric) {
	ctx, cancel := context.WithTimeout(context.Background(), readTimeout)
	defer cancel()

	readers := map[string]func(context.Context) ([]prometheus.Metric, error){
		"jobs": c.countJobs, "runs_needing_attention": c.countRunsNeedingAttention,
	}
	if c.site.Installer != nil {
		readers["nodes_armed"] = c.countArmedNodes
	}
	if c.site.Exec != nil {
		readers["soaks"] = c.listFailedSoaks
	}
	if c.site.Kube != nil {
		readers["lent_pods"] = c.countLentPods
	}
	if c.site.HasLocks() {
		readers["locks"] = c.listLocks
		readers["timers"] = c.listWaitingNodes
	}

	results := make(chan []prometheus.Metric)
	for name, read := range readers {
		go func() {
			var gauges []prometheus.Metric
			defer func() { results <- gauges }() // even if a client calls t.Fatal

			gauges, err := read(ctx)
			success := 1
			if err != nil {
				c.log.Warn("cannot read a metric", "collector", name, "error", err)
				success = 0 // The gauges stay: one unreachable node must not hide a failed soak.
			}
			gauges = append(gauges, newGauge(successDesc, success, name))
		}()
	}
	for range readers {
		all = append(all, <-results...)
	}
	return all
}

func (c *Collector) countJobs(ctx context.Context) (gauges []prometheus.Metric, err error) {
	heads, err := c.site.Journal.Find(ctx, journal.Query{Kind: journal.JobKindPrefix})
	if err != nil {
		return nil, err
	}

	counts := map[string]map[lifecycle.State]int{}
	for _, h := range heads {
		kind := strings.TrimPrefix(h.Kind, journal.JobKindPrefix)
		if counts[kind] == nil {
			// Start at zero, because increase() misses the first failure if the series appears with
			// it.
			counts[kind] = map[lifecycle.State]int{
				lifecycle.StateOpen: 0, lifecycle.StateDone: 0, lifecycle.StateFailed: 0, lifecycle.StateDeferred: 0,
			}
		}
		counts[kind][h.State]++
	}

	for kind, byState := range counts {
		for state, count := range byState {
			gauges = append(gauges, newGauge(jobsDesc, count, kind, string(state)))
		}
	}
	return gauges, nil
}

func (c *Collector) listLocks(ctx context.Context) (gauges []prometheus.Metric, err error) {
	locks, err := c.site.MaintenanceLocks(ctx)
	if err != nil {
		return nil, err
	}

	waiting := 0
	for _, lock := range locks {
		if lock.State == ncn.LockWaiting {
			waiting++
			continue
		}
		gauges = append(gauges, newGauge(lockDesc, int(lock.Since.Unix()),
			lock.Node, string(lock.Role), string(lock.State), lock.Job, string(lock.Op)))
		for kind, names := range map[string][]string{"action": lock.Actions, "check": lock.Checks} {
			for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
				gauges = append(gauges, newGauge(pendingDesc, 1, lock.Node, kind, name))
			}
		}
	}
	return append(gauges, newGauge(waitingDesc, waiting)), nil
}

// listWaitingNodes returns a gauge for each node that is waiting for a timer. It rereads only the
// newest job of each timer, and caches which timer every other job belongs to.
func (c *Collector) listWaitingNodes(ctx context.Context) (gauges []prometheus.Metric, err error) {
	heads, err := c.site.Journal.Find(ctx, journal.Query{Kind: journal.JobKindPrefix + ncn.Spec{}.JobKind()})
	if err != nil {
		return nil, err
	}
	if c.timerOfJob == nil || len(c.timerOfJob) > 2*len(heads) { // most jobs were pruned
		c.timerOfJob = map[string]string{}
	}

	// A job that is done matters only while it is recent, or if it supersedes an unfinished job.
	for _, oldest := range slices.Backward(heads) {
		if oldest.State != lifecycle.StateDone || time.Since(oldest.Ended) < maxTimerPeriod {
			break
		}
		heads = heads[:len(heads)-1]
	}

	isListed := map[string]bool{"": true}
	for _, head := range heads {
		if timer, isKnown := c.timerOfJob[head.Run]; isKnown && isListed[timer] {
			continue
		}

		status, err := c.jobs.Get(ctx, head.Run)
		if err != nil && !errors.Is(err, lifecycle.NotFound) { // NotFound means that the job was deleted
			return nil, err
		}
		timer := status.Labels[ncn.TimerLabel]
		c.timerOfJob[head.Run] = timer
		if isListed[timer] {
			continue
		}

		isListed[timer] = true
		for _, waiting := range ncn.WaitingNodes(status) {
			gauges = append(gauges, newGauge(timerWaitDesc, int(waiting.Since.Unix()), timer, waiting.Node))
		}
	}
	return gauges, nil
}

func (c *Collector) listFailedSoaks(ctx context.Context) (gauges []prometheus.Metric, err error) {
	jobOf, err := c.site.FailedSoaks(ctx)
	for node, id := range jobOf {
		gauges = append(gauges, newGauge(failedSoakDesc, 1, node, id))
	}
	return gauges, err
}

func (c *Collector) countLentPods(ctx context.Context) (gauges []prometheus.Metric, err error) {
	// A list of all pods is expensive, and a request that has lent one still holds its node's lock.
	if c.site.Drain.StartFirst == 0 {
		if locks, err := c.site.MaintenanceLocks(ctx); err == nil && len(locks) == 0 {
			return nil, nil
		}
	}

	pods, err := c.site.LentPods(ctx)
	counts := map[[2]string]int{}
	for _, p := range pods {
		counts[[2]string{p.Node, p.Job}]++
	}
	for labels, count := range counts {
		gauges = append(gauges, newGauge(lentPodsDesc, count, labels[:]...))
	}
	return gauges, err
}

func (c *Collector) countArmedNodes(ctx context.Context) ([]prometheus.Metric, error) {
	nodes, err := c.site.Inventory.Nodes(ctx)
	if err != nil {
		return nil, err
	}

	count := 0
	for _, n := range nodes {
		status, err := c.site.Installer.Status(ctx, n)
		if err != nil {
			return nil, lifecycle.Wrap(err, n.Name)
		}
		if status.Next.Armed {
			count++
		}
	}
	return []prometheus.Metric{newGauge(armedDesc, count)}, nil
}

func (c *Collector) countRunsNeedingAttention(ctx context.Context) ([]prometheus.Metric, error) {
	hosts, err := c.listManagementAndStuckHosts(ctx)
	if err != nil {
		return nil, err
	}

	count := 0
	for host := range hosts {
		last, err := c.findLastMutatingRun(ctx, host)
		if err != nil {
			return nil, err
		}
		if needsAttention(last.State) {
			count++
		}
	}
	return []prometheus.Metric{newGauge(needAttentionDesc, count)}, nil
}

func needsAttention(s lifecycle.State) bool {
	return s == lifecycle.StateNeedsAttention || s == lifecycle.StateUnknown
}

// listManagementAndStuckHosts returns the management nodes, plus any other nodes, such as compute
// nodes, that need manual intervention in a job that is not done.
func (c *Collector) listManagementAndStuckHosts(ctx context.Context) (map[string]bool, error) {
	hosts := map[string]bool{}
	nodes, err := c.site.Inventory.Nodes(ctx)
	if err != nil {
		return nil, err
	}
	for _, n := range nodes {
		hosts[n.Name] = true
	}

	heads, err := c.site.Journal.Find(ctx, journal.Query{Kind: journal.JobKindPrefix})
	harmless := map[string]time.Time{}
	defer func() { c.harmlessJobs = harmless }()
	for _, head := range heads {
		if head.State == lifecycle.StateDone {
			continue
		}
		if ended, ok := c.harmlessJobs[head.Run]; ok && ended.Equal(head.Ended) {
			harmless[head.Run] = ended
			continue
		}

		j, err := c.jobs.Get(ctx, head.Run)
		if err != nil && !errors.Is(err, lifecycle.NotFound) { // NotFound means that the job was deleted
			return nil, err
		}
		if head.State != lifecycle.StateOpen {
			harmless[head.Run] = head.Ended
		}
		for _, h := range j.Hosts {
			if needsAttention(lifecycle.State(h.State)) {
				hosts[h.Name] = true
				delete(harmless, head.Run)
			}
		}
	}
	return hosts, err
}

// findLastMutatingRun returns a node's last run that may have changed it. Read-only and refused
// runs are skipped, because they cannot have repaired the node.
func (c *Collector) findLastMutatingRun(ctx context.Context, host string) (journal.RunSummary, error) {
	last, err := runquery.FindLast(ctx, c.site.Journal, host, func(run journal.RunSummary) bool {
		return run.State != lifecycle.StateRefused
	})
	return last, cmp.Or(err, last.Err)
}
