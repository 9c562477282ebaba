package services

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
	"time"

	"github.com/hashicorp/go-multierror"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/kube"
)

const (
	nexusNamespace     = "nexus"
	precacheConfigMap  = "cray-precache-images"
	precacheKey        = "images_to_cache"
	pullTimeout        = 10 * time.Minute // for one image on one node
	maxConcurrentPulls = 8                // nodes
	maxReferenceLength = 1024             // bytes
)

// NexusImages returns the images that Nexus, the site's registry, needs to start. While Nexus is
// down, a node cannot pull them, so it must have them already. NexusImages reads the config map
// nexus/cray-precache-images, which has one image per line. Empty lines, comments (#) and
// duplicates are ignored.
//
// Errors: Invalid (nil api, malformed image reference), NotFound (no config map, or no image in
// it), and the errors of api.
func NexusImages(ctx context.Context, api kube.Objects) ([]string, error) {
	const op = "services.NexusImages"
	if err := checkKubeAPINotNil(op, api == nil); err != nil {
		return nil, err
	}
	images, err := readNexusImages(ctx, api)
	return images, lifecycle.WrapOp(err, op)
}

func readNexusImages(ctx context.Context, api kube.Objects) ([]string, error) {
	const name = nexusNamespace + "/" + precacheConfigMap
	list, err := api.Objects(ctx, kube.ObjectQuery{
		Version: "v1", Resource: "configmaps", Namespace: nexusNamespace, Name: precacheConfigMap,
	})
	if err == nil && len(list) == 0 {
		err = lifecycle.NotFound
	}
	if errors.Is(err, lifecycle.NotFound) {
		return nil, lifecycle.NotFound.Errorf(
			"config map %s, which lists the images that Nexus needs, does not exist; deploy cray-precache-images", name)
	}
	if err != nil {
		return nil, err
	}
	var m struct {
		Data map[string]string `json:"data"`
	}
	if err := json.Unmarshal(list[0].JSON, &m); err != nil {
		return nil, fmt.Errorf("config map %s cannot be read: %w", name, err)
	}
	images, err := parseImageList(m.Data[precacheKey])
	if err != nil {
		return nil, fmt.Errorf("config map %s, %s: %w; correct it", name, precacheKey, err)
	}
	if len(images) == 0 {
		return nil, lifecycle.NotFound.Errorf("config map %s has no image in %s; deploy cray-precache-images again",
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

// imageReferencePattern is an image reference: [host[:port]/]path[:tag][@digest] (OCI distribution
// specification, "Pulling manifests").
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

// PullImages has every worker except w.Node pull the images, so that Nexus can start on any of
// them. Workers are the nodes without the label of a control-plane node. PullImages skips workers
// that are cordoned, not ready or being deleted, and tells the run's observers. At least one worker
// must remain, unless w.Node is the site's only worker. Eight nodes pull at a time, and each pull
// may take ten minutes. PullImages can safely be repeated.
//
// In a job, a worker pulls once for each of its boots, not once for each host of the job. If Nexus
// runs on w.Node and is thus about to move, all workers pull again, because a kubelet may have
// removed unused images.
//
// Errors: Invalid (nil transport, no image, malformed image reference), Precondition (no other
// worker can take Nexus) and NotFound (the inventory does not know a worker) are returned before
// the first pull. A failed pull does not stop the others. The final error names the node, the image
// and the reason of each failed pull.
func PullImages(ctx context.Context, w Worker, images []string) error {
	const op = "services.PullImages"
	err := w.validate(transport{"Exec", w.Exec == nil}, transport{"Inventory", w.Inventory == nil})
	if err == nil {
		err = pullImagesOnOtherWorkers(ctx, w, images)
	}
	return lifecycle.Wrap(err, op, w.Node.Name)
}

func pullImagesOnOtherWorkers(ctx context.Context, w Worker, images []string) error {
	if len(images) == 0 {
		return lifecycle.Invalid.Errorf("no image is named; name each one")
	}
	for _, image := range images {
		if err := checkImageReference(image); err != nil {
			return err
		}
	}
	others, err := listOtherSchedulableWorkers(ctx, w)
	if err != nil {
		return err
	}
	log := jobscope.SharedValue[pullLog](ctx)
	if others, err = log.workersNeedingPull(ctx, w, others, images); err != nil {
		return err
	}
	workers := make([]lifecycle.Node, len(others))
	for i, n := range others {
		if workers[i], err = w.Inventory.Node(ctx, n.Name); err != nil {
			return fmt.Errorf("worker %s of the cluster is not in the inventory; add it: %w", n.Name, err)
		}
	}
	failed := pullOnAllNodes(ctx, w, workers, images)
	if ctx.Err() != nil {
		return fmt.Errorf("stopped while pulling the images of Nexus: %w", ctx.Err())
	}
	for i, n := range others {
		if len(failed[i]) == 0 {
			log.done.Store(newPullKey(n, images), true)
		}
	}
	return multierror.Append(nil, slices.Concat(failed...)...).ErrorOrNil()
}

// pullLog records the successful pulls of one job.
type pullLog struct{ done sync.Map } // by pullKey

type pullKey struct{ node, uid, boot, images string }

func newPullKey(n kube.Node, images []string) pullKey {
	return pullKey{n.Name, n.UID, n.BootID, strings.Join(images, " ")}
}

// workersNeedingPull returns the workers that must pull the images before w.Node is drained.
func (l *pullLog) workersNeedingPull(
	ctx context.Context, w Worker, workers []kube.Node, images []string,
) ([]kube.Node, error) {
	missing := slices.DeleteFunc(slices.Clone(workers), func(n kube.Node) bool {
		_, pulled := l.done.Load(newPullKey(n, images))
		return pulled
	})
	if len(missing) == len(workers) {
		return workers, nil
	}
	nexus, err := w.API.Pods(ctx, kube.PodQuery{Namespace: nexusNamespace, Node: w.Node.Name, Labels: "app=nexus"})
	if len(nexus.Pods) > 0 {
		return workers, err
	}
	return missing, err
}

// pullOnAllNodes pulls on several nodes at a time, and returns the errors of each node.
// pullOnAllNodes notifies observers from the caller's goroutine, as they require.
func pullOnAllNodes(ctx context.Context, w Worker, nodes []lifecycle.Node, images []string) [][]error {
	var (
		pulling sync.WaitGroup
		failed  = make([][]error, len(nodes))
		next    = make(chan int, len(nodes))
		told    = make(chan string)
	)
	for i := range nodes {
		next <- i
	}
	close(next)
	for range min(maxConcurrentPulls, len(nodes)) {
		pulling.Go(func() {
			for i := range next {
				failed[i] = pullOnNode(ctx, w.Exec, nodes[i], images, told)
			}
		})
	}
	go func() {
		pulling.Wait()
		close(told)
	}()
	for what := range told {
		w.notifyProgress(ctx, what)
	}
	return failed
}

func (w Worker) notifyProgress(ctx context.Context, text string) {
	if !w.Quiet {
		lifecycle.NotifyWaiting(ctx, "the images of Nexus", text)
	}
}

// listOtherSchedulableWorkers returns the workers that could take Nexus while w.Node is away.
func listOtherSchedulableWorkers(ctx context.Context, w Worker) ([]kube.Node, error) {
	nodes, err := w.API.Nodes(ctx)
	if err != nil {
		return nil, err
	}
	var (
		workers []kube.Node
		unfit   []string
	)
	for _, n := range nodes {
		if n.Name == w.Node.Name || n.IsControlPlane() {
			continue
		}
		if why := whyUnschedulable(n); why != "" {
			unfit = append(unfit, n.Name+" "+why)
			continue
		}
		workers = append(workers, n)
	}
	if len(workers) == 0 {
		alone, err := isOnlyWorker(ctx, w)
		if alone || err != nil {
			return nil, err
		}
		return nil, lifecycle.Precondition.Errorf(
			"no other worker can take Nexus while %s is away (%s); bring one back first", w.Node.Name,
			cmp.Or(joinReasons(unfit), "none is in Kubernetes"))
	}
	if len(unfit) > 0 {
		w.notifyProgress(ctx, "not pulled where it cannot start: "+joinReasons(unfit))
	}
	return workers, nil
}

// isOnlyWorker reports whether w.Node is the site's only worker. Nexus then has to wait for w.Node,
// and no image needs to be pulled.
func isOnlyWorker(ctx context.Context, w Worker) (bool, error) {
	nodes, err := w.Inventory.Nodes(ctx)
	others := slices.ContainsFunc(nodes, func(n lifecycle.Node) bool {
		return n.Role == lifecycle.Worker && n.Name != w.Node.Name
	})
	return err == nil && !others, err
}

func whyUnschedulable(n kube.Node) (why string) {
	ready, why := n.Ready()
	switch {
	case !ready:
		return "is not ready: " + strings.TrimSpace(why)
	case n.Unschedulable:
		return "is cordoned"
	case !n.Deleting.IsZero():
		return "is being deleted"
	}
	return ""
}

// pullOnNode pulls the images on one node, one after the other.
func pullOnNode(
	ctx context.Context, exec lifecycle.Runner, node lifecycle.Node, images []string, told chan<- string,
) (failed []error) {
	for _, image := range images {
		if ctx.Err() != nil {
			return failed
		}
		told <- node.Name + " pulls " + image
		if err := guard.Call("the pull", func() error { return pullImage(ctx, exec, node, image) }); err != nil {
			failed = append(failed, err)
		}
	}
	return failed
}

func pullImage(ctx context.Context, exec lifecycle.Runner, node lifecycle.Node, image string) error {
	ctx, cancel := context.WithTimeout(ctx, pullTimeout)
	defer cancel()
	_, err := exec.Run(ctx, node, pullImageCommand(image))
	if err == nil {
		return nil
	}
	kind, said := lifecycle.KindOf(err), err.Error()
	var exit *lifecycle.ExitError
	switch {
	case errors.As(err, &exit):
		said = fmt.Sprintf("exit status %d: %s", exit.Status, lastLine(exit.Stderr))
	case ctx.Err() != nil:
		kind, said = lifecycle.KindOf(ctx.Err()), fmt.Sprintf("not done after %v", pullTimeout)
	}
	return &lifecycle.Error{Op: "ncn.pull-image", Host: node.Name, Kind: kind,
		Err: &pullError{image: image, reason: said, err: err}}
}

// pullError is a failed pull: a short text for the operator, and the cause for Unwrap.
type pullError struct {
	image, reason string
	err           error
}

func (e *pullError) Error() string {
	text := "cannot pull " + e.image + ": " + e.reason
	if kind := lifecycle.KindOf(e.err); kind == lifecycle.Denied || kind == lifecycle.Unauthenticated {
		return text // SSH has refused, so the pull did not begin
	}
	return text + "; try crictl pull " + e.image + " there"
}

func (e *pullError) Unwrap() error { return e.err }

func lastLine(text string) string {
	lines := strings.Split(strings.TrimSpace(text), "\n")
	return strings.TrimSpace(lines[len(lines)-1])
}
