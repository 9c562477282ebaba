package api

import (
	"cmp"
	"context"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/job/rollout"
)

var (
	admin  = []string{"admin"}
	reader = []string{"admin", "read"}
)

// ncn is the NCN lifecycle API. Where its document is silent or contradicts itself:
//   - The inventory says which role a node has. An unknown node is 404.
//   - A storage node has no member of etcd: 400.
//   - DELETE needs the scope admin.
//   - Reboot and rebuild jobs, 501 in the document, work.
//   - DELETE of a rebuild job that has erased a node leaves the node cordoned. A new rebuild job returns the node to service. If the
//     node is off, reboot it first.
func (s *Server) ncn() Contract {
	const ok, accepted = http.StatusOK, http.StatusAccepted
	return Contract{
		Title: "NCN lifecycle", Prefix: "/apis/nls/v1",
		Codes: map[lifecycle.Kind]int{
			lifecycle.Invalid: 400, lifecycle.Precondition: 400, lifecycle.Conflict: 400,
			lifecycle.Unauthenticated: 401, lifecycle.Denied: 403, lifecycle.NotFound: 404,
		},
		Routes: []Route{
			{"PUT", "/etcd/{hostname}/prepare", admin, ok, "Prepare baremetal etcd for a master node to rejoin", s.verb("etcd-prepare")},
			{"POST", "/kubernetes/{hostname}/pre-rebuild", admin, ok, "Kubernetes node pre rebuild action", s.verb("pre-rebuild")},
			{"POST", "/kubernetes/{hostname}/drain", admin, ok, "Drain a Kubernetes node", s.verb("drain")},
			{"POST", "/kubernetes/{hostname}/post-rebuild", admin, ok, "Kubernetes node post rebuild action", s.verb("post-rebuild-kube")},
			{"POST", "/ncn/{hostname}/backup", admin, ok, "Create a NCN backup", s.verb("backup")},
			{"POST", "/ncn/{hostname}/wipe", admin, ok, "Perform disk wipe on a NCN", s.verb("wipe")},
			{"PUT", "/ncn/{hostname}/boot-parameters", admin, ok, "Set boot parameters before reboot a NCN", later(s.setBootParameters)},
			{"POST", "/ncn/{hostname}/reboot", admin, ok, "Perform reboot on a NCN", s.verb("reboot")},
			{"POST", "/ncn/{hostname}/restore", admin, ok, "Restore a NCN backup", s.verb("restore")},
			{"POST", "/ncn/{hostname}/post-rebuild", admin, ok, "Perform post rebuild action on a NCN", later(s.postRebuild)},
			{"POST", "/ncn/{hostname}/validate", reader, ok, "Perform validation on a NCN", s.verb("validate")},
			{"POST", "/ncn/{type}/post-upgrade", admin, accepted, "Perform post upgrade actions", Handle(s.postUpgrade)},

			{"POST", "/ncn/reboot", admin, accepted, "Reboot nodes", Handle(s.createJob("reboot"))},
			{"GET", "/ncn/reboot", reader, ok, "List reboot jobs", Handle(s.listJobs("reboot"))},
			{"GET", "/ncn/reboot/{reboot_job_id}", reader, ok, "Get status of a reboot job", Handle(s.getJob("reboot"))},
			{"DELETE", "/ncn/reboot/{reboot_job_id}", admin, ok, "Delete a reboot job", Handle(s.deleteJob("reboot"))},
			{"POST", "/ncn/reboot/{reboot_job_id}/{action}", admin, ok, "Retry, rerun, pause or resume a reboot job", Handle(s.controlJob("reboot"))},
			{"POST", "/ncn/rebuild", admin, accepted, "Rebuild nodes", Handle(s.createJob("rebuild"))},
			{"GET", "/ncn/rebuild", reader, ok, "List rebuild jobs", Handle(s.listJobs("rebuild"))},
			{"GET", "/ncn/rebuild/{rebuild_job_id}", reader, ok, "Get status of a rebuild job", Handle(s.getJob("rebuild"))},
			{"DELETE", "/ncn/rebuild/{rebuild_job_id}", admin, ok, "Delete a rebuild job. A node that it has erased stays cordoned until a new rebuild job ends", Handle(s.deleteJob("rebuild"))},
			{"POST", "/ncn/rebuild/{rebuild_job_id}/{action}", admin, ok, "Retry, rerun, pause or resume a rebuild job", Handle(s.controlJob("rebuild"))},

			{"GET", "/operations/{id}", reader, ok, "Get status of an operation that was answered with 202", Handle(s.getJob(""))},
			{"DELETE", "/operations/{id}", admin, ok, "Cancel an operation", Handle(s.deleteJob(""))},
		},
	}
}

// BootParameters are what a node boots next.
type BootParameters struct {
	Image *ImageObject `json:"image,omitempty"`
}

// ImageObject is an image in the site's object store.
type ImageObject struct {
	Path    string `json:"path,omitempty"`
	Version string `json:"version,omitempty"`
}

func later[In any](f func(*Call, In) (string, error)) Handler {
	h := Handle(f)
	h.later = true
	return h
}

// verb does to the node of the path what needs no more arguments.
func (s *Server) verb(kind string) Handler {
	return later(func(c *Call, _ None) (string, error) { return s.do(c, site.Order{Verb: kind}) })
}

func (s *Server) setBootParameters(c *Call, in BootParameters) (string, error) {
	if in.Image == nil {
		return "", lifecycle.Errorf(lifecycle.Invalid, "", "", "the image is missing: give its path and version")
	}
	image := bss.Image(*in.Image)
	if err := image.Check(); err != nil {
		return "", err
	}
	return s.do(c, site.Order{Verb: "boot-parameters", Image: &image, GlobalData: s.GlobalData})
}

func (s *Server) postRebuild(c *Call, _ None) (string, error) {
	docs, err := newestDocs(s.Docs)
	if err != nil {
		return "", err
	}
	return s.do(c, site.Order{Verb: "post-rebuild", Docs: docs})
}

// newestDocs returns the documentation package that was put into the folder last; "" when there is none.
func newestDocs(folder string) (string, error) {
	if folder == "" {
		return "", nil
	}
	entries, err := os.ReadDir(folder)
	if err != nil {
		return "", lifecycle.Errorf(lifecycle.Internal, "", "", "the folder of documentation packages: %w", err)
	}
	var newest os.FileInfo
	for _, e := range entries {
		info, err := e.Info()
		if err == nil && strings.HasPrefix(e.Name(), "docs-csm") && strings.HasSuffix(e.Name(), ".rpm") &&
			(newest == nil || info.ModTime().After(newest.ModTime())) {
			newest = info
		}
	}
	if newest == nil {
		return "", nil
	}
	return filepath.Join(folder, newest.Name()), nil
}

// postUpgrade has the first node of the class do what the whole cluster needs.
func (s *Server) postUpgrade(c *Call, _ None) (Job, error) {
	kind := c.PathValue("type")
	role := lifecycle.Master
	switch kind {
	case "kubernetes", "master", "worker":
	case "storage":
		role = lifecycle.Storage
	default:
		return Job{}, lifecycle.Errorf(lifecycle.Invalid, "", "", "there is no type %q: want kubernetes or storage", kind)
	}
	nodes, err := s.Site.Inventory.Nodes(c.Context())
	if err != nil {
		return Job{}, err
	}
	i := slices.IndexFunc(nodes, func(n lifecycle.Node) bool { return n.Role == role })
	if i < 0 {
		return Job{}, lifecycle.Errorf(lifecycle.NotFound, "", "", "the inventory has no %s node", role)
	}
	id, err := s.start(c, site.Order{Verb: "post-upgrade", Hosts: []string{nodes[i].Name}})
	if err != nil {
		return Job{}, err
	}
	c.Accepted("/operations/" + id)
	return s.job(c.Context(), "", id)
}

// JobRequest asks for a job over several nodes.
type JobRequest struct {
	Hosts  []string          `json:"hosts"`
	DryRun bool              `json:"dryRun,omitempty"` // answer what would be done, and change nothing
	Labels map[string]string `json:"labels,omitempty"`
	Image  string            `json:"imageId,omitempty"` // path and version, such as ncn-images/k8s/0.1.110. Default: as the node has it

	BootTimeout uint16 `json:"bootTimeoutInSeconds,omitempty"` // of each wait for a boot. Default: 1800
	DestroyOSDs bool   `json:"destroyOSDs,omitempty"`          // of storage nodes, when Ceph has moved their data to other nodes
}

func (s *Server) createJob(kind string) func(*Call, JobRequest) (Job, error) {
	return func(c *Call, in JobRequest) (Job, error) {
		o := site.Order{Verb: kind, Hosts: in.Hosts, Labels: in.Labels, Job: true, BootWithin: time.Duration(in.BootTimeout) * time.Second, DestroyOSDs: in.DestroyOSDs}
		if in.DestroyOSDs && kind != "rebuild" {
			return Job{}, lifecycle.Errorf(lifecycle.Invalid, "", "", "only a rebuild destroys OSDs: leave destroyOSDs out")
		}
		if in.Image != "" {
			at := max(0, strings.LastIndex(in.Image, "/"))
			o.Image = &bss.Image{Path: in.Image[:at], Version: strings.TrimPrefix(in.Image[at:], "/")}
			if err := o.Image.Check(); err != nil {
				return Job{}, err
			}
		}
		if in.DryRun {
			return s.dryRun(c, o)
		}
		id, err := s.start(c, o)
		if err != nil {
			return Job{}, err
		}
		c.Accepted("/ncn/" + kind + "/" + id)
		return s.job(c.Context(), kind, id)
	}
}

// JobList has the jobs that were not deleted, oldest first.
type JobList struct {
	Jobs []Job `json:"jobs"`
}

func (s *Server) listJobs(kind string) func(*Call, None) (JobList, error) {
	return func(c *Call, _ None) (JobList, error) {
		all, err := s.Jobs.List(c.Context(), func(j rollout.Status) bool { return isJob(j.Job, kind) })
		list := JobList{Jobs: []Job{}}
		for _, j := range all {
			list.Jobs = append(list.Jobs, view(j))
		}
		return list, err
	}
}

func jobID(c *Call) string {
	return cmp.Or(c.PathValue("reboot_job_id"), c.PathValue("rebuild_job_id"), c.PathValue("id"))
}

func (s *Server) getJob(kind string) func(*Call, None) (Job, error) {
	return func(c *Call, _ None) (Job, error) {
		j, err := s.job(c.Context(), kind, jobID(c))
		if err != nil || j.Message != "" {
			return j, err
		}
		status, err := s.Jobs.Get(c.Context(), j.ID)
		j.Message = s.Jobs.WaitsFor(c.Context(), status)
		return j, err
	}
}

func (s *Server) deleteJob(kind string) func(*Call, None) (string, error) {
	return func(c *Call, _ None) (string, error) {
		id := jobID(c)
		if _, err := s.job(c.Context(), kind, id); err != nil {
			return "", err
		}
		return "ok", s.Jobs.Delete(c.Context(), id, c.Actor, "deleted over HTTP")
	}
}

func (s *Server) controlJob(kind string) func(*Call, None) (string, error) {
	return func(c *Call, _ None) (string, error) {
		id, action := jobID(c), c.PathValue("action")
		if _, err := s.job(c.Context(), kind, id); err != nil {
			return "", err
		}
		const because = "asked over HTTP"
		control := s.Jobs.Control(id, c.Actor)
		switch action {
		case "retry":
			return "ok", s.Jobs.Retry(c.Context(), id)
		case "rerun":
			return "ok", s.rerun(c, kind, id)
		case "pause":
			return "ok", control.Pause(c.Context(), because)
		case "resume":
			return "ok", control.Resume(c.Context(), because)
		}
		return "", lifecycle.Errorf(lifecycle.NotFound, "", "", "a job has no action %q: want retry, rerun, pause or resume", action)
	}
}

// rerun makes a new job like an earlier one, with the checks of a new request.
func (s *Server) rerun(c *Call, kind, id string) error {
	s.creating.Lock()
	defer s.creating.Unlock()
	again, err := s.Jobs.Rerun(context.WithoutCancel(c.Context()), id, lifecycle.WithActor(c.Actor), lifecycle.WithRequestID(c.ID))
	if err == nil {
		c.Accepted("/ncn/" + kind + "/" + again)
	}
	return err
}
