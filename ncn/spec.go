package ncn

import (
	"cmp"
	"io/fs"
	"maps"
	"path"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/disk"
	"github.com/ncnkit/lifecycle/ncn/internal/files"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// Spec is a request as data. The same value is previewed, run as a job ([Kind]), kept
// in the journal and sent over HTTP. The Args of each run are the Spec of its node.
//
// A field that Op does not use is refused: see [Op.UsesField]. A Spec is also an [Option] of the
// single-node operations.
type Spec struct {
	Op Op `json:"op"`
	// Hosts are names or aliases of nodes. An empty list is Invalid, and never means all nodes.
	Hosts []string `json:"hosts"`
	// Role is the role that every host must have. Operations that erase require it: see [AnyRole].
	Role lifecycle.Role `json:"role,omitempty"`

	// Image is the image that the nodes boot; in an upgrade, that of masters and workers. Default:
	// the image that each node is set to boot.
	Image *ImageRef `json:"image,omitempty"`
	// WorkerImage is the image of workers in an upgrade. Default: Image.
	WorkerImage *ImageRef `json:"workerImage,omitempty"`
	// StorageImage is the image of storage nodes in an upgrade.
	StorageImage *ImageRef `json:"storageImage,omitempty"`
	// Configuration is the configuration that the platform gives the nodes with their images: at a
	// CSM site, one of CFS. Default: each node keeps its configuration.
	Configuration string `json:"configuration,omitempty"`
	// StorageConfiguration is the configuration of storage nodes in an upgrade. Default:
	// Configuration.
	StorageConfiguration string `json:"storageConfiguration,omitempty"`
	// GlobalData are values that all nodes share, by dotted key. They are set together with the
	// boot parameters: at a CSM site, as the meta-data of Global in BSS.
	GlobalData map[string]any `json:"globalData,omitempty"`
	// Paths are further files and directories to back up, relative to /. Glob patterns (*, ? and [)
	// are Invalid. See also [NodePreview].MissingBackupPaths.
	Paths []string `json:"paths,omitempty"`

	// Consent has, by host, an operator's decisions about that node: see [ConsentError]. Default:
	// none, so a node is refused if it would lose anything.
	Consent map[string]Consent `json:"consent,omitempty"`

	// Force is the reason for cutting the power without asking Kubernetes, etcd or Ceph, for
	// turning on a storage node despite [ErrBootRisksOSDs], or for a [Unlock] without checks.
	Force string `json:"force,omitempty"`
	// Drain selects the pods that are evicted, and the pods that may stay on a node that goes down.
	// Default: evict all pods within 15 minutes, and delete their emptyDir data.
	Drain *DrainArgs `json:"drain,omitempty"`
	// Docs is the rpm package with the site's documentation that a rebuilt node gets: a file on the
	// machine that executes the runs. A resumed run needs the same file at the same path. Default:
	// at a CSM site, a master gets /root/docs-csm-latest.noarch.rpm from a master that has that
	// file.
	Docs string `json:"docs,omitempty"`
	// Validate configures the validation, and is refused unless the platform has tests. Default:
	// the suites of the role, for up to an hour.
	Validate *ValidateArgs `json:"validate,omitempty"`
	// BootTimeout limits each wait for a boot: until the node has fetched its boot script,
	// is up, and is back. Default: [Timeouts.Boot].
	BootTimeout lifecycle.Duration `json:"bootTimeout,omitempty"`
	// Actions and Checks name entries of [Site.Actions] and [Site.Checks]. Those that always apply
	// need to be named only to get parameters.
	Actions []Use `json:"actions,omitempty"`
	Checks  []Use `json:"checks,omitempty"`
	// If limits a reboot or a maintenance to the nodes on which this [Condition] holds. Other nodes
	// are not touched, and a job with nothing to do succeeds. Such a reboot never installs a node,
	// and fails if the condition still holds afterwards: see [Waivers]. Default: all hosts.
	//
	// The condition is asked when the node's turn comes. A job that may start at once, and has no
	// action of the phase [BeforeJob], also asks when it is submitted. It then leaves out the nodes
	// that need nothing, so that none of them is a canary, or is waited for.
	If string `json:"if,omitempty"`
	// Waive lists the checks to skip on all hosts, each with a reason. A waiver that
	// [job.Service.Update] adds is only for the hosts that have failed, and moves to their Consent.
	Waive Waivers `json:"waive,omitempty"`

	// ExpectedDisks has, by host, the IDs of the disks that an operator agreed to erase: see
	// [PreviewDetailsOf]. Unless the map is empty, a host is refused if its plan would erase
	// other disks, or if it has no entry.
	ExpectedDisks map[string][]string `json:"expectedDisks,omitempty"`
	// ExpectedLosses has, by host and ID, the extent of each [Loss] that an operator has seen, and
	// of the pending items that a forced unlock drops. A preview and [PreviewDetails.AcceptLosses]
	// fill it in. A request that accepts a larger loss fails with [ErrLossChanged]. Default: a loss
	// is accepted as it is at the submission.
	ExpectedLosses map[string]map[string][]string `json:"expectedLosses,omitempty"`
	// Policy limits how a job goes through the hosts. Its groups are the nodes' cabinets, such as
	// x3000, or for nodes without an xname their zones (topology.kubernetes.io/zone). An upgrade
	// sets its own groups. Default: one host at a time, and halt at a failure.
	Policy rollout.Policy `json:"policy,omitzero"`
}

// JobKind returns "ncn".
func (Spec) JobKind() string { return "ncn" }

// Check refuses a malformed spec as Invalid, without I/O. Errors name fields as JSON does.
func (s Spec) Check() error {
	if s.Op.Summary() == "" {
		return lifecycle.Invalid.Errorf("unknown operation %.50q; use one of %v", s.Op, Ops())
	}
	return cmp.Or(s.checkConsent(), s.Op.checkUsesFields(s), checkHostsNonEmptyUnique(s.Hosts), s.checkValues(),
		s.checkImages(), s.Validate.validate(), s.Waive.validate(), s.checkPolicy())
}

// checkUsesFields refuses a Spec or a Consent with a field that the operation would ignore.
func (o Op) checkUsesFields(request any) error {
	for _, name := range listSetFields(request) {
		if !o.UsesField(name) {
			return lifecycle.Invalid.Errorf("the operation %s does not use %s; leave it out", o, name)
		}
	}
	return nil
}

// listSetFields returns the JSON names of the fields that a struct has set.
func listSetFields(request any) (names []string) {
	value := reflect.ValueOf(request)
	for i := range value.NumField() {
		if name, _, _ := strings.Cut(value.Type().Field(i).Tag.Get("json"), ","); isFieldSet(value.Field(i)) {
			names = append(names, name)
		}
	}
	return names
}

// isFieldSet treats empty lists and maps as missing, as JSON does.
func isFieldSet(field reflect.Value) bool {
	if kind := field.Kind(); kind == reflect.Slice || kind == reflect.Map {
		return field.Len() > 0
	}
	return !field.IsZero()
}

func (s Spec) checkValues() error {
	hasActionsOrChecks := len(s.Actions)+len(s.Checks)+len(s.Waive) > 0 || s.Validate != nil
	switch {
	case !slices.Contains([]lifecycle.Role{"", AnyRole, Master, Worker, Storage}, s.Role):
		return lifecycle.Invalid.Errorf("unknown role %.50q; use master, worker, storage or any", s.Role)
	case s.Role == "" && s.Op.Erases():
		return lifecycle.Invalid.Errorf("the operation %s erases disks; give the role that you expect the nodes "+
			"to have: master, worker, storage or any", s.Op)
	case s.Op == OpSetBootParameters && s.Image == nil && len(s.GlobalData) == 0 && s.Configuration == "":
		return lifecycle.Invalid.Errorf("neither an image nor global data is given")
	case s.Force != "" && strings.TrimSpace(s.Force) == "":
		return lifecycle.Invalid.Errorf("force is blank; give a reason")
	case s.Force != "" && s.Drain != nil:
		return lifecycle.Invalid.Errorf("force ignores all pods; leave drain out")
	case s.Force != "" && hasActionsOrChecks:
		return lifecycle.Invalid.Errorf("force runs no actions and no checks; leave them out")
	case s.BootTimeout < 0:
		return lifecycle.Invalid.Errorf("bootTimeout is %v; give a positive duration", s.BootTimeout)
	case s.Drain != nil && s.Drain.Timeout < 0:
		return lifecycle.Invalid.Errorf("drain.timeout is %v; give a positive duration", s.Drain.Timeout)
	}
	return cmp.Or(s.Drain.policyOrDefault().Check(), checkBackupPaths(s.Paths))
}

func checkBackupPaths(paths []string) error {
	for _, p := range paths {
		if clean := path.Join(".", strings.TrimLeft(p, "/")); clean == "." || !fs.ValidPath(clean) {
			return lifecycle.Invalid.Errorf("invalid backup path %q; name a file or directory beneath /", clean)
		}
		if strings.ContainsAny(p, "*?[") {
			return lifecycle.Invalid.Errorf(
				"backup path %.200q is a glob pattern, which is not supported; name the parent directory", p)
		}
	}
	return nil
}

func (s Spec) checkImages() error {
	for _, image := range []*ImageRef{s.Image, s.WorkerImage, s.StorageImage} {
		if image == nil {
			continue
		}
		if image.Path == "" || image.Version == "" {
			return lifecycle.Invalid.Errorf("the image %.200q is missing its path or its version; give both", image)
		}
		for _, part := range []string{image.Path, image.Version} {
			if !machine.IsSafeValue(part) { // no node could report the image as installed
				return lifecycle.Invalid.Errorf(
					"%.200q contains shell metacharacters, starts with a dash, or is too long; "+
						"rename the image",
					part,
				)
			}
		}
	}
	return nil
}

func (s Spec) checkPolicy() error {
	p := s.Policy
	usesGroups := p.Serial || len(p.After) > 0 || p.MaxPerGroup != 0 || len(p.MaxByGroup) > 0
	if s.Op == OpUpgrade && usesGroups {
		return lifecycle.Invalid.Errorf(
			"an upgrade has its own order; leave serial, after, maxPerGroup and maxByGroup " +
				"out of the policy, and set maxConcurrent")
	}
	return p.Check()
}

// checkNodeRole refuses a node whose role does not fit the spec.
func (s Spec) checkNodeRole(node lifecycle.Node) error {
	switch {
	case s.Role != "" && s.Role != AnyRole && node.Role != s.Role:
		return lifecycle.Precondition.Errorf(
			"the node has the role %s in the inventory, not %s: use that role, or another node",
			node.Role, s.Role)
	case s.Op == OpPowerOn && s.Force != "" && node.Role != lifecycle.Storage:
		return lifecycle.Invalid.Errorf("only a storage node is turned on by force; leave force out")
	}
	return nil
}

// ImageFor returns the image that the spec gives to nodes of a role, or nil.
func (s Spec) ImageFor(role lifecycle.Role) *ImageRef {
	switch {
	case s.Op == OpUpgrade && role == lifecycle.Storage:
		return s.StorageImage
	case role == lifecycle.Worker:
		return cmp.Or(s.WorkerImage, s.Image)
	}
	return s.Image
}

// describeImages returns the images that the nodes get, or "" if the operation sets none.
func (s Spec) describeImages() string {
	var names []string
	add := func(image *ImageRef, use string) {
		if image != nil {
			names = append(names, image.String()+use)
		}
	}
	add(s.Image, "")
	add(s.WorkerImage, " for workers")
	add(s.StorageImage, " for storage nodes")
	switch {
	case len(names) > 0, !s.Op.Rebuilds():
		return strings.Join(names, ", ")
	case s.Op == OpRollback:
		return "the one that each node ran before its last change of image"
	}
	return "the one that each node is set to boot"
}

// ConfigurationFor returns the configuration that the spec gives to nodes of a role, or "".
func (s Spec) ConfigurationFor(role lifecycle.Role) string {
	if role == lifecycle.Storage {
		return cmp.Or(s.StorageConfiguration, s.Configuration)
	}
	return s.Configuration
}

// narrowToNode returns the spec of one node's run.
func (s Spec) narrowToNode(node lifecycle.Node) Spec {
	s.Hosts, s.Role, s.Policy = []string{node.Name}, node.Role, rollout.Policy{}
	s.Waive = s.waiversOf(node.Name)
	s.setConsent(s.Consent[node.Name])
	if len(s.ExpectedDisks) > 0 {
		s.ExpectedDisks = map[string][]string{node.Name: s.ExpectedDisks[node.Name]}
	}
	if s.Op == OpUpgrade {
		s.Image, s.Configuration = s.ImageFor(node.Role), s.ConfigurationFor(node.Role)
		s.WorkerImage, s.StorageImage, s.StorageConfiguration = nil, nil, ""
	}
	if s.Op.Rebuilds() {
		s.Op = OpRebuild
	}
	return s
}

// diskIDs returns the sorted IDs of the disks.
func diskIDs[D Disk | disk.Disk](lists ...[]D) []string {
	ids := []string{}
	for _, d := range slices.Concat(lists...) {
		ids = append(ids, Disk(d).ID)
	}
	slices.Sort(ids)
	return ids
}

// DrainArgs configures the drain of a node. The journal keeps it as JSON.
type DrainArgs struct {
	kube.Policy
	// Timeout limits the time of the drain. Default: [Timeouts.Drain].
	Timeout lifecycle.Duration `json:"timeout,omitempty"`
}

// policyOrDefault returns the default policy if d is nil.
func (d *DrainArgs) policyOrDefault() kube.Policy {
	if d == nil {
		return kube.Policy{EmptyDir: true}
	}
	return d.Policy
}

func (d *DrainArgs) timeoutOrDefault(ofSite time.Duration) time.Duration {
	if d == nil || d.Timeout <= 0 {
		return cmp.Or(max(ofSite, 0), 15*time.Minute)
	}
	return time.Duration(d.Timeout)
}

// withoutDecisions returns the part of a spec that a job keeps for good.
func (s Spec) withoutDecisions() Spec {
	s.Consent = nil
	s.Waive = nil
	if len(s.ExpectedDisks) == 0 {
		s.ExpectedDisks = nil
	}
	return s
}

// Values for [FromBackup] besides the prefix of a backup.
const (
	// CurrentFiles declares that the files on the node are the right ones, although the node was
	// installed and never restored. It is ignored unless a [ConsentError] would ask for Backup.
	CurrentFiles = files.Current // "current"
	// NoFiles restores nothing. A storage node cannot join Ceph without its files, and is refused,
	// unless it is unreachable and keeps its OSDs: intact system disks then keep these files too.
	NoFiles = files.None // "none"
)

func mergeMaps(older, newer map[string]string) map[string]string {
	all := map[string]string{}
	maps.Copy(all, older)
	maps.Copy(all, newer)
	return all
}

// The roles. As an [Option] or in a [Spec], a role is the expected one: a node with another role is
// refused. Operations that erase require a role.
const (
	Master  = lifecycle.Master
	Worker  = lifecycle.Worker
	Storage = lifecycle.Storage
	// AnyRole accepts the role that the inventory has for each node.
	AnyRole lifecycle.Role = "any"
)

func allRoles() []lifecycle.Role {
	return []lifecycle.Role{lifecycle.Master, lifecycle.Storage, lifecycle.Worker}
}
