package ncn

import (
	"cmp"
	"reflect"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
)

// Option changes what a verb does. Most options set a field of [Spec], and the roles are options
// too. Only [WithReport] carries a function, which a Spec cannot hold. An option that a call would
// ignore is refused as Invalid.
type Option interface{ apply(o *options) }

type options struct {
	spec   Spec
	report []func(*Report)
}

type optionFunc func(*options)

func (f optionFunc) apply(o *options) { f(o) }

func newOptions(opts []Option) options {
	var all options
	for _, o := range opts {
		if o != nil {
			o.apply(&all)
		}
	}
	return all
}

func (o options) checkReportApplies() error {
	if len(o.report) > 0 && !o.spec.Op.UsesField("validate") {
		return lifecycle.Invalid.Errorf("the operation %s runs no tests; remove the option WithReport", o.spec.Op)
	}
	return nil
}

// rejectAllButOption refuses all options except the named one. unset clears that option's field of
// Spec.
func (o options) rejectAllButOption(option string, unset func(*Spec)) error {
	if unset(&o.spec); !reflect.ValueOf(o).IsZero() {
		return lifecycle.Invalid.Errorf("this call takes only the option %s", option)
	}
	return nil
}

// Role is the expected role of nodes: a node with another role is refused. Operations that erase
// require a Role. A Role is also an [Option].
type Role lifecycle.Role

// The roles.
const (
	Master  = Role(lifecycle.Master)
	Worker  = Role(lifecycle.Worker)
	Storage = Role(lifecycle.Storage)
	// AnyRole accepts the role that the inventory has for each node.
	AnyRole Role = "any"
)

func (r Role) apply(o *options) { o.spec.Role = r }

// Image sets the image that the node boots. Default: the image that the node is set to boot, or
// the image in its [StampFile].
func Image(path, version string) Option {
	return optionFunc(func(o *options) { o.spec.Image = &ImageRef{Path: path, Version: version} })
}

// WorkerImage sets the image that workers boot in an [Upgrade]. Default: the value of [Image].
func WorkerImage(path, version string) Option {
	return optionFunc(func(o *options) { o.spec.WorkerImage = &ImageRef{Path: path, Version: version} })
}

// StorageImage sets the image that storage nodes boot in an [Upgrade].
func StorageImage(path, version string) Option {
	return optionFunc(func(o *options) { o.spec.StorageImage = &ImageRef{Path: path, Version: version} })
}

// Configuration names the configuration that the platform gives the node with its image: at a CSM
// site, one of CFS. Default: the node keeps its configuration.
func Configuration(name string) Option {
	return optionFunc(func(o *options) { o.spec.Configuration = name })
}

// StorageConfiguration names the configuration of storage nodes in an [Upgrade]. Default: the value
// of [Configuration].
func StorageConfiguration(name string) Option {
	return optionFunc(func(o *options) { o.spec.StorageConfiguration = name })
}

// GlobalData sets values that all nodes share, by dotted key, together with the boot parameters: at
// a CSM site, the meta-data of Global in BSS.
func GlobalData(values map[string]any) Option {
	return optionFunc(func(o *options) { o.spec.GlobalData = values })
}

// Paths adds paths, relative to /, to a backup.
func Paths(paths ...string) Option {
	return optionFunc(func(o *options) { o.spec.Paths = append(o.spec.Paths, paths...) })
}

// DestroyOSDs permits [Rebuild] to destroy the OSDs of a storage node. Ceph moves their data to
// other nodes first, which takes hours, and is refused when the other nodes cannot hold the data
// with all copies. Only then is the node armed, right before it is turned on. Until then the OSDs
// return to service when the run fails. At the end Ceph must have made new OSDs on the node: a
// service of its orchestrator has to cover the node (ceph orch apply osd --all-available-devices).
//
// An [Unreachable] node whose data cannot move, as in a cluster of three, loses its OSDs if they
// are down, and Ceph shows that every placement group is active and complete on at least two other
// nodes. Redundancy is then reduced until Ceph has filled the new OSDs; the run waits 24 hours for
// that.
//
// An [Upgrade] of several nodes must name the hosts. Default: the verb's node.
func DestroyOSDs(hosts ...string) Option {
	return optionFunc(func(o *options) { o.spec.DestroyOSDs = append(o.spec.DestroyOSDs, orOnlyHost(hosts)...) })
}

// onlyHost stands for the host of a call that has one.
const onlyHost = ""

func orOnlyHost(hosts []string) []string {
	if len(hosts) == 0 {
		return []string{onlyHost}
	}
	return hosts
}

// setRequest sets the operation and the hosts of the spec.
func (o *options) setRequest(op Op, hosts ...string) {
	o.spec.Op = op
	o.spec.Hosts = hosts
	if len(hosts) == 1 {
		o.spec = o.spec.withDecisionsRenamed(func(host string) string { return cmp.Or(host, hosts[0]) })
	}
}

// Unreachable permits [Rebuild], [Rollback] and [Upgrade] to erase a node that does not answer, or
// whose host key is unknown. The node gets the files of its last backup, and loses later changes.
// Its disks cannot be listed, so the armed boot of a master or worker may erase all disks, unless
// the installer enforces those of [EraseDisks]. A node that does answer is backed up as usual.
// Without [Platform].Boot, nothing shows that a node has run meanwhile, so consent lasts 4 hours.
//
// An [Upgrade] of several nodes must name the hosts. Default: the verb's node.
func Unreachable(hosts ...string) Option {
	return optionFunc(func(o *options) { o.spec.Unreachable = append(o.spec.Unreachable, orOnlyHost(hosts)...) })
}

// EraseDisks names the disks that an [AskingInstaller] erases, by their IDs: "wwn-0x5000c5…" or
// "serial-S3Z9…", as lsblk shows WWN and SERIAL. All other disks are kept. The list must include
// the disks under the root file system, which are the default, and get the new system. A node with
// other data on those disks needs this option. So does a node that does not answer, unless a
// rebuild has just erased its disks; the first named disk then gets the system. For several nodes,
// use [Spec.Disks].
func EraseDisks(ids ...string) Option {
	return optionFunc(func(o *options) { o.spec.Disks = map[string][]string{onlyHost: ids} })
}

// FromBackup names the files that a node gets: the prefix of a backup in the store, [CurrentFiles]
// or [NoFiles]. Default: the node's newest files; see [Restore].
// For several nodes, use [Spec.Backup].
func FromBackup(prefix string) Option {
	return optionFunc(func(o *options) {
		if prefix != "" {
			o.spec.Backup = map[string]string{onlyHost: prefix}
		}
	})
}

// Force makes [PowerOff] and [PowerCycle] cut the power at once, without asking Kubernetes, etcd or
// Ceph: pods end uncleanly, and a quorum may be lost. The journal keeps the reason. An empty reason
// forces nothing.
//
// For [PowerOn], Force declares that a storage node has both system disks: see [OSDRiskError].
func Force(reason string) Option {
	return optionFunc(func(o *options) { o.spec.Force = strings.TrimSpace(reason) })
}

// WithDrain configures the drain. Default: evict all pods within 15 minutes, and delete their
// emptyDir data, which most pods of an NCN have.
func WithDrain(d DrainArgs) Option { return optionFunc(func(o *options) { o.spec.Drain = &d }) }

// DocsPackage names the rpm package with the site's documentation that [PostRebuild] and [Rebuild]
// install: a file on the machine that runs the program, such as /root/docs-csm-latest.noarch.rpm. A
// resumed run needs the same file at the same path. Default: a rebuilt master gets
// /root/docs-csm-latest.noarch.rpm from a master that has that file.
func DocsPackage(path string) Option { return optionFunc(func(o *options) { o.spec.Docs = path }) }

// WithValidation configures a validation. It is refused unless the platform has tests.
func WithValidation(v ValidateArgs) Option {
	return optionFunc(func(o *options) { o.spec.Validate = &v })
}

// WithBootTimeout limits the waits of a boot, rounded up to seconds: until the node has fetched its
// boot script, is up, and is back. Default: [Timeouts.Boot].
func WithBootTimeout(d time.Duration) Option {
	return optionFunc(func(o *options) { o.spec.BootTimeoutSeconds = int((d + time.Second - 1) / time.Second) })
}

// WithReport calls f with the result of a validation, whether the tests passed or not.
// Another call that continues the job does not call f.
func WithReport(f func(*Report)) Option {
	return optionFunc(func(o *options) { o.report = append(o.report, f) })
}
