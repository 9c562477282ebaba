package csm

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-multierror"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/internal/nodelist"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

const (
	nexusNamespace     = "nexus"
	precacheConfigMap  = "cray-precache-images"
	precacheKey        = "images_to_cache"
	pullTimeout        = 10 * time.Minute // for one image on one node
	maxConcurrentPulls = 8                // nodes
	maxReferenceLength = 1024             // bytes
)

// readNexusImages returns the images that Nexus, the site's registry, needs in order to start.
// Nodes cannot pull them while Nexus is down, so they must be cached in advance. The ConfigMap
// lists one image per line.
func readNexusImages(ctx context.Context, t ncn.Task) ([]string, error) {
	if !precedesWipe(t) {
		return nil, ncn.NotNeeded
	}

	const name = nexusNamespace + "/" + precacheConfigMap
	list, err := t.Host.Site().Kube.Objects(ctx, kube.ObjectQuery{
		Version: "v1", Resource: "configmaps", Namespace: nexusNamespace, Name: precacheConfigMap,
	})
	isEmpty := err == nil && len(list) == 0
	if isEmpty || errors.Is(err, lifecycle.NotFound) {
		return nil, lifecycle.NotFound.Errorf(
			"ConfigMap %s, which lists the images that Nexus needs, does not exist; deploy cray-precache-images", name)
	}
	if err != nil {
		return nil, err
	}

	var configMap struct {
		Data map[string]string `json:"data"`
	}
	if err := json.Unmarshal(list[0].JSON, &configMap); err != nil {
		return nil, fmt.Errorf("ConfigMap %s cannot be read: %w", name, err)
	}
	images, err := parseImageList(configMap.Data[precacheKey])
	if err != nil {
		return nil, fmt.Errorf("ConfigMap %s, %s: %w; correct it", name, precacheKey, err)
	}
	if len(images) == 0 {
		return nil, lifecycle.NotFound.Errorf("ConfigMap %s has no image in %s; deploy cray-precache-images again",
			name, precacheKey)
	}
	return images, nil
}

func parseImageList(text string) ([]string, error) {
	var images []string
	for line := range strings.Lines(text) {
		image := strings.TrimSpace(line)
		if image == "" || strings.HasPrefix(image, "#") || slices.Contains(images, image) {
			continue
		}
		if err := checkImageReference(image); err != nil {
			return nil, err
		}
		images = append(images, image)
	}
	return images, nil
}

// imageReferencePattern matches an image reference: [host[:port]/]path[:tag][@digest] (OCI
// distribution specification, "Pulling manifests").
var imageReferencePattern = regexp.MustCompile(`^(?:[A-Za-z0-9](?:[A-Za-z0-9.-]*[A-Za-z0-9])?(?::[0-9]{1,5})?/)?` +
	`[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*(?:/[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*)*` +
	`(?::[A-Za-z0-9_][A-Za-z0-9_.-]{0,127})?` +
	`(?:@[a-z0-9]+(?:[+._-][a-z0-9]+)*:[A-Za-z0-9=_-]{32,})?$`)

func checkImageReference(image string) error {
	if len(image) <= maxReferenceLength && imageReferencePattern.MatchString(image) {
		return nil
	}
	return lifecycle.Invalid.Errorf("%.200q is not an image reference such as example.com/sonatype/nexus3:3.38.0",
		image)
}

// pullNexusImages pulls the images on all other schedulable workers, so that Nexus can start on any
// of them.
//
// Within a job, each worker pulls once per boot rather than once for every node in the job. If
// Nexus is running on the node, and so is about to move, all workers pull again, because a kubelet
// may have removed unused images.
func (p *plugin) pullNexusImages(t ncn.Task, images []string) []lifecycle.Step {
	pull := nexusPull{machine: machineOf(t), log: &p.pulls, job: t.Job}
	return []lifecycle.Step{{
		Effect: lifecycle.Idempotent, Timeout: capacityTimeout(pull.site) + time.Minute,
		Summary: "pull the Nexus images on the other workers so that Nexus can move to any of them",
		Help:    "Check the container runtime of the worker that the reason names, and the registry.",
		Do:      func(ctx context.Context) error { return pull.pullWithRetry(ctx, images) },
	}}
}

// nexusPull prepares the other workers for one worker's rebuild.
type nexusPull struct {
	machine
	log     *pullLog
	job     string
	isQuiet bool // suppresses progress notifications
}

// pullWithRetry retries until the pulls succeed, or one fails permanently. The run can be stopped
// or canceled between two attempts.
func (p nexusPull) pullWithRetry(ctx context.Context, images []string) error {
	return lifecycle.Wait(ctx, "Nexus's images on the other workers", 12*pollInterval(p.site), capacityTimeout(p.site),
		func(ctx context.Context) (bool, string, error) {
			began := time.Now()
			failed, err := p.pullOnOtherWorkers(ctx, images)
			switch {
			case err != nil && lifecycle.KindOf(err).Temporary() && ctx.Err() == nil:
				return false, err.Error(), lifecycle.SafePoint(ctx)
			case err != nil:
				return false, "", err
			case len(failed) == 0:
				return true, "", nil
			}

			p.isQuiet = true // progress reports from a retry would hide the failure
			permanent := slices.DeleteFunc(slices.Clone(failed), func(err error) bool {
				return p.isTemporary(ctx, err, began)
			})
			if len(permanent) > 0 {
				return false, "", multierror.Append(nil, permanent...)
			}
			return false, failed[0].Error(), lifecycle.SafePoint(ctx)
		})
}

// isTemporary reports whether a failed pull is worth retrying, because the worker was unreachable
// or may itself be in a rebuild. A rebuilt worker can be Ready in Kubernetes before its run has
// stored the new host key. Without such a run, waiting cannot fix a rejected host key.
func (p nexusPull) isTemporary(ctx context.Context, err error, began time.Time) bool {
	kind := lifecycle.KindOf(err)
	pull, hasHost := errors.AsType[*lifecycle.Error](err)
	if kind != lifecycle.Denied || !hasHost || p.site.Journal == nil {
		return kind.Temporary() || kind == lifecycle.Unknown
	}

	runs, err := p.site.Journal.Find(ctx, journal.Query{Target: pull.Host})
	if err != nil {
		return true
	}
	return slices.ContainsFunc(runs, func(r journal.RunSummary) bool {
		overlapsPull := r.State == lifecycle.StateOpen || !r.Ended.Before(began)
		return !r.ReadOnly && overlapsPull
	})
}

// pullOnOtherWorkers returns an error for each failed pull. A failed pull does not stop the others.
func (p nexusPull) pullOnOtherWorkers(ctx context.Context, images []string) ([]error, error) {
	nexus, err := p.site.Kube.Pods(ctx, kube.PodQuery{Namespace: nexusNamespace, Node: p.Name, Labels: "app=nexus"})
	if err != nil {
		return nil, err
	}
	log := p.log.ofJob(p.job)
	isMoving := len(nexus.Pods) > 0
	if !isMoving && log.isRecent(images) {
		return nil, nil
	}

	nodes, err := p.readNodes(ctx, log, images, isMoving)
	if err != nil {
		return nil, err
	}
	others, err := listOtherSchedulableWorkers(ctx, p, nodes)
	if err != nil {
		return nil, err
	}
	others = slices.DeleteFunc(others, func(n kube.Node) bool {
		_, hasPulled := log.done.Load(newPullKey(n, images))
		return hasPulled && !isMoving
	})

	workers := make([]lifecycle.Node, len(others))
	for i, n := range others {
		if workers[i], err = p.site.Inventory.Node(ctx, n.Name); err != nil {
			return nil, fmt.Errorf("worker %s of the cluster is not in the inventory; add it: %w", n.Name, err)
		}
	}

	failed := pullOnAllNodes(ctx, p, workers, images)
	if ctx.Err() != nil {
		return nil, fmt.Errorf("stopped while pulling Nexus's images: %w", ctx.Err())
	}
	for i, n := range others {
		if len(failed[i]) == 0 {
			log.done.Store(newPullKey(n, images), true)
		}
	}
	errs := slices.Concat(failed...)
	if len(errs) == 0 {
		log.last.Store(&pullRound{time.Now(), images})
	}
	return errs, nil
}

// pullLog records the pulls of the most recent job.
type pullLog struct {
	mu    sync.Mutex
	job   string
	pulls *jobPulls
}

func (l *pullLog) ofJob(job string) *jobPulls {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.job != job || job == "" {
		l.job = job
		l.pulls = &jobPulls{}
	}
	return l.pulls
}

// jobPulls are the successful pulls of one job.
type jobPulls struct {
	done sync.Map // by pullKey
	last atomic.Pointer[pullRound]
}

// pullRound records a time at which all other workers had the images.
type pullRound struct {
	time   time.Time
	images []string
}

// isRecent reports whether the job has just confirmed that all workers have the images. This saves
// listing all Nodes for every node of a large job.
func (p *jobPulls) isRecent(images []string) bool {
	last := p.last.Load()
	return last != nil && time.Since(last.time) < 30*time.Second && slices.Equal(last.images, images)
}

type pullKey struct{ node, uid, boot, images string }

func newPullKey(n kube.Node, images []string) pullKey {
	return pullKey{n.Name, n.UID, n.BootID, strings.Join(images, " ")}
}

// pullOnAllNodes pulls on several nodes concurrently and returns each node's errors. Progress is
// reported from the caller's goroutine, as observers require.
func pullOnAllNodes(ctx context.Context, pull nexusPull, nodes []lifecycle.Node, images []string) [][]error {
	var (
		pulling  guard.Group
		failed   = make([][]error, len(nodes))
		next     = make(chan int, len(nodes))
		progress = make(chan string)
	)
	for i := range nodes {
		next <- i
	}
	close(next)

	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // unblocks the pulls if an observer calls t.Fatal
	for range min(maxConcurrentPulls, len(nodes)) {
		pulling.Go(func() {
			for i := range next {
				failed[i] = pullOnNode(ctx, pull.peer(nodes[i]), images, progress)
			}
		})
	}
	go func() {
		defer close(progress)
		pulling.Wait()
	}()

	for what := range progress {
		pull.notifyProgress(ctx, what)
	}
	pulling.Wait() // repeats the Goexit of a pull on this goroutine
	return failed
}

func (p nexusPull) notifyProgress(ctx context.Context, text string) {
	if !p.isQuiet {
		lifecycle.NotifyWaiting(ctx, "the images of Nexus", text)
	}
}

// readNodes returns all Nodes. It lists them again if Nexus is about to move, or if no other worker
// is known to be schedulable. Otherwise the pulls are only a precaution, so it re-reads just the
// workers that were unschedulable in the job's last Node listing, or that have not pulled the
// images.
func (p nexusPull) readNodes(ctx context.Context, log *jobPulls, images []string, isMoving bool) ([]kube.Node, error) {
	hints := nodelist.Hints(ctx)
	var names []string
	hasSchedulablePeer := false
	for _, n := range hints {
		if n.Name == p.Name || n.IsControlPlane() {
			continue
		}
		isSchedulable := whyUnschedulable(n) == ""
		hasSchedulablePeer = hasSchedulablePeer || isSchedulable
		if _, hasPulled := log.done.Load(newPullKey(n, images)); !hasPulled || !isSchedulable {
			names = append(names, n.Name)
		}
	}
	if isMoving || !hasSchedulablePeer {
		return nodelist.All(ctx, p.site.Kube)
	}
	return nodelist.Reread(ctx, p.site.Kube, hints, names)
}

// listOtherSchedulableWorkers returns the workers that could run Nexus while the node is out of
// service.
func listOtherSchedulableWorkers(ctx context.Context, pull nexusPull, nodes []kube.Node) ([]kube.Node, error) {
	var (
		workers       []kube.Node
		unschedulable []string
	)
	for _, n := range nodes {
		if n.Name == pull.Name || n.IsControlPlane() {
			continue
		}
		if reason := whyUnschedulable(n); reason != "" {
			unschedulable = append(unschedulable, n.Name+" "+reason)
			continue
		}
		workers = append(workers, n)
	}

	if len(workers) == 0 {
		isOnly, err := isOnlyWorker(ctx, pull)
		if err != nil {
			return nil, err
		}
		if isOnly {
			return nil, nil
		}
		return nil, lifecycle.Unavailable.Errorf(
			"no other worker can take Nexus while %s is down (%s); return one to service first", pull.Name,
			cmp.Or(printable.JoinReasons(unschedulable), "none is in Kubernetes"))
	}

	if len(unschedulable) > 0 {
		pull.notifyProgress(ctx, "skipping unschedulable workers: "+printable.JoinReasons(unschedulable))
	}
	return workers, nil
}

// isOnlyWorker reports whether the node is the site's only worker. In that case Nexus has to wait
// for the node to return, and there is nothing to pull.
func isOnlyWorker(ctx context.Context, pull nexusPull) (bool, error) {
	nodes, err := pull.site.Inventory.Nodes(ctx)
	if err != nil {
		return false, err
	}
	hasOtherWorker := slices.ContainsFunc(nodes, func(n lifecycle.Node) bool {
		return n.Role == lifecycle.Worker && n.Name != pull.Name
	})
	return !hasOtherWorker, nil
}

func whyUnschedulable(n kube.Node) (reason string) {
	ready, reason := n.Ready()
	switch {
	case !ready:
		return "is not ready: " + strings.TrimSpace(reason)
	case n.Unschedulable:
		return "is cordoned"
	case !n.Deleting.IsZero():
		return "is being deleted"
	}
	return ""
}

// pullOnNode pulls the images on one node sequentially.
func pullOnNode(
	ctx context.Context, node machine, images []string, progress chan<- string,
) (failed []error) {
	for _, image := range images {
		select {
		case progress <- node.Name + " is pulling " + image:
		case <-ctx.Done():
			return failed
		}
		if err := guard.Call("the pull", func() error { return pullImage(ctx, node, image) }); err != nil {
			failed = append(failed, err)
		}
	}
	return failed
}

func pullImage(ctx context.Context, node machine, image string) error {
	ctx, cancel := context.WithTimeout(ctx, pullTimeout)
	defer cancel()
	err := node.runScript(ctx, "csm.pull-image", image)
	if err == nil {
		return nil
	}

	kind := lifecycle.KindOf(err)
	reason := err.Error()
	var exit *lifecycle.ExitError
	switch {
	case errors.As(err, &exit):
		reason = fmt.Sprintf("exit status %d: %s", exit.Status, lastLine(exit.Stderr))
	case ctx.Err() != nil:
		kind = lifecycle.KindOf(ctx.Err())
		reason = fmt.Sprintf("timed out after %v", pullTimeout)
	}
	return &lifecycle.Error{Host: node.Name, Kind: kind,
		Err: &pullError{image: image, reason: reason, err: err}}
}

// pullError describes a failed pull in a short message for the operator and wraps the cause.
type pullError struct {
	image, reason string
	err           error
}

func (e *pullError) Error() string {
	text := "cannot pull " + e.image + ": " + e.reason
	if kind := lifecycle.KindOf(e.err); kind == lifecycle.Denied || kind == lifecycle.Unauthenticated {
		return text // the SSH connection was rejected, so the pull never started
	}
	return text + "; try crictl pull " + e.image + " there"
}

func (e *pullError) Unwrap() error { return e.err }

func lastLine(text string) string {
	lines := strings.Split(strings.TrimSpace(text), "\n")
	return strings.TrimSpace(lines[len(lines)-1])
}
