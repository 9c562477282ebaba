package ncn

import (
	"reflect"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// Option changes what a single-node operation does. An option is one of these:
//
//   - a role, such as [Worker];
//   - a [Spec] without Op and Hosts, whose other fields apply to the call;
//   - the result of a function below. All but [WithID] and [WithReport] are short for a field of
//     Spec.
//
// An option that a call would ignore is refused as Invalid. So is a field of a Spec that another
// option sets too.
type Option interface {
	// NodeOption marks the types that are options. Other types are refused.
	NodeOption()
}

type options struct {
	spec   Spec
	report []func(*Report)
	id     *string
}

type optionFunc func(*options)

func (optionFunc) NodeOption() {}

// NodeOption makes a spec an [Option], and does nothing.
func (Spec) NodeOption() {}

func newOptions(opts []Option) (all options, err error) {
	var specs []Spec
	for _, o := range opts {
		switch o := o.(type) {
		case nil:
		case optionFunc:
			o(&all)
		case lifecycle.Role:
			all.spec.Role = o
		case Spec:
			specs = append(specs, o)
		default:
			return all, lifecycle.Invalid.Errorf("a %T is no option; pass a role, a Spec or an option of ncn", o)
		}
	}
	for _, spec := range specs { // last, so that no option changes the caller's maps and lists
		if err := all.addFields(spec); err != nil {
			return all, err
		}
	}
	return all, nil
}

// addFields copies the fields that spec has set.
func (o *options) addFields(spec Spec) error {
	if spec.Op != "" || len(spec.Hosts) > 0 {
		return lifecycle.Invalid.Errorf(
			"a single-node operation has its own Op and hosts; leave Op and Hosts out of the Spec",
		)
	}
	from, to := reflect.ValueOf(spec), reflect.ValueOf(&o.spec).Elem()
	for i := range from.NumField() {
		if !isFieldSet(from.Field(i)) {
			continue
		}
		if isFieldSet(to.Field(i)) {
			return lifecycle.Invalid.Errorf("two options set Spec.%s; leave one out", from.Type().Field(i).Name)
		}
		to.Field(i).Set(from.Field(i))
	}
	return nil
}

// newRequest returns the options of an operation on the hosts.
func newRequest(op Op, hosts []string, opts []Option) (options, error) {
	o, err := newOptions(opts)
	if err != nil {
		return o, err
	}
	if len(o.report) > 0 && !op.UsesField("validate") {
		return o, lifecycle.Invalid.Errorf("the operation %s runs no tests; remove the option WithReport", op)
	}
	o.spec.Op = op
	o.spec.Hosts = hosts
	if c, ok := o.spec.Consent[onlyHost]; ok && len(hosts) == 1 && len(o.spec.Consent) == 1 {
		o.spec.setConsent(c)
	}
	return o, nil
}

// newLimitedSpec returns the spec of a call that takes only the named fields. unset clears them.
func newLimitedSpec(opts []Option, fields string, unset func(*Spec)) (Spec, error) {
	o, err := newOptions(opts)
	spec := o.spec
	unset(&o.spec)
	if err == nil && !reflect.ValueOf(o).IsZero() {
		err = lifecycle.Invalid.Errorf("this call takes only %s; leave the other options out", fields)
	}
	return spec, err
}

// Image sets the image that the node boots. Default: the image that the node is set to boot, or
// the image in its [StampFile].
func Image(path, version string) Option {
	return optionFunc(func(o *options) { o.spec.Image = &ImageRef{Path: path, Version: version} })
}

// StorageImage sets the image that storage nodes boot in an [Upgrade].
func StorageImage(path, version string) Option {
	return optionFunc(func(o *options) { o.spec.StorageImage = &ImageRef{Path: path, Version: version} })
}

// Accept accepts a [Loss] of the operation's node, by the ID that a [ConsentError] or a preview has
// listed. The reason is required. For several nodes, use [Spec.Consent].
func Accept(loss, reason string) Option {
	return consentOption(Consent{Accept: map[string]string{loss: reason}})
}

func consentOption(c Consent) Option {
	return optionFunc(func(o *options) { o.spec.addConsent(onlyHost, c) })
}

// Unreachable permits [Rebuild], [Rollback] and [Upgrade] to erase an unreachable node, or
// whose host key is unknown. The node gets the files of its last backup, and loses later changes.
// Its disks cannot be listed, so the armed boot of a master or worker may erase all disks, unless
// the installer enforces those of [EraseDisks]. A node that does response is backed up as usual.
// Without [Platform].Boot, a node can run without a trace, so consent lasts at most 4 hours.
//
// Each volume that reverts to the backup is a [Loss], and also needs [Accept].
//
// For several nodes, use [Spec.Consent].
func Unreachable() Option { return consentOption(Consent{Unreachable: true}) }

// EraseDisks names the disks that an asking installer erases, by their IDs: "wwn-0x5000c5…" or
// "serial-S3Z9…", as lsblk shows WWN and SERIAL. All other disks are kept. The list must include
// the disks of the running system, which are the default, and get the new system. Known data on a
// named disk are still a [Loss]. A node that is unreachable needs this option, unless a rebuild
// has just erased its disks; the first named disks then get the system. For several nodes, use
// [Spec.Consent].
func EraseDisks(ids ...string) Option {
	return consentOption(Consent{Disks: append([]string{}, ids...)})
}

// FromBackup names the files that a node gets: the prefix of a backup in the store, [CurrentFiles]
// or [NoFiles]. Default: the node's newest files; see [Restore].
// For several nodes, use [Spec.Consent].
func FromBackup(prefix string) Option { return consentOption(Consent{Backup: prefix}) }

// Force makes [PowerOff] and [PowerCycle] cut the power at once, without asking Kubernetes, etcd or
// Ceph: pods end uncleanly, and a quorum may be lost. The journal keeps the reason. An empty reason
// forces nothing.
//
// For [PowerOn], Force declares that a storage node has both system disks: see [ErrBootRisksOSDs].
// For [Unlock], Force drops the node's pending actions and checks.
func Force(reason string) Option {
	return optionFunc(func(o *options) { o.spec.Force = strings.TrimSpace(reason) })
}

// WithID gives the request an identity, so that the call can be repeated at any time. The repeated
// call joins its open job, continues its failed job, or returns the result of its job that is done
// or was canceled. [job.Service.Submit] has the rules. The job gets this ID.
//
// An ID needs [Site.Journal], and is remembered until the job is pruned. Default: a call after a
// success is a new request, and does the work again.
func WithID(id string) Option { return optionFunc(func(o *options) { o.id = &id }) }

// WithReport calls f with the result of each validation, whether the tests passed or not. A
// disruption has up to three: see [Platform].Tests. Another call that continues the job does not
// call f.
func WithReport(f func(*Report)) Option {
	return optionFunc(func(o *options) { o.report = append(o.report, f) })
}

// Waive lets an operation continue without a check: see [Waivers]. The reason is required.
func Waive(check, reason string) Option {
	return optionFunc(func(o *options) {
		if o.spec.Waive == nil {
			o.spec.Waive = Waivers{}
		}
		o.spec.Waive[check] = reason
	})
}

// NoDrain makes [Reboot] and [Maintain] cordon the node, and evict nothing. The pods go down with
// the node, whatever their disruption budgets. NoDrain is [Spec.Drain] with the default rule
// [kube.Skip]. NoDrain keeps the selectors of [kube.Policy].MustFinish from an earlier option.
func NoDrain() Option {
	return optionFunc(func(o *options) {
		mustFinish := o.spec.Drain.policyOrDefault().MustFinish
		o.spec.Drain = &DrainArgs{Policy: kube.Policy{Default: kube.Rule{Action: kube.Skip}, MustFinish: mustFinish}}
	})
}

// WithAction adds an action of [Site.Actions] to the operation. params may be nil.
func WithAction(name string, params map[string]any) Option {
	return optionFunc(func(o *options) { o.spec.Actions = append(o.spec.Actions, Use{name, params}) })
}
