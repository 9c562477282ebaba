package api

import (
	"cmp"
	"encoding/json"
	"path"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
)

// schemaRegistry holds the named schemas of an OpenAPI document.
type schemaRegistry map[string]object

// dryRunState is the state in the reply to a dry run.
const dryRunState lifecycle.State = "dry run"

// enums lists the allowed values of named string types.
var enums = map[reflect.Type][]any{
	reflect.TypeFor[lifecycle.State](): {
		lifecycle.StateOpen,
		lifecycle.StateDone,
		lifecycle.StateRefused,
		lifecycle.StateFailed,
		lifecycle.StateDeferred,
		lifecycle.StateCanceled,
		lifecycle.StateUnknown,
		lifecycle.StateNeedsAttention,
		dryRunState,
	},
	reflect.TypeFor[lifecycle.Outcome](): {
		lifecycle.OutcomeDone,
		lifecycle.OutcomeUnchanged,
		lifecycle.OutcomeSkipped,
		lifecycle.OutcomeFailed,
		lifecycle.OutcomeWouldRun,
		lifecycle.OutcomeAlreadyDone,
		lifecycle.OutcomeCheckedLater,
		lifecycle.OutcomeRefused,
		lifecycle.OutcomeDeferred,
	},
	reflect.TypeFor[lifecycle.Effect](): {lifecycle.Read, lifecycle.Idempotent, lifecycle.OneShot},
	reflect.TypeFor[lifecycle.Kind](): {
		lifecycle.Invalid, lifecycle.Unauthenticated, lifecycle.Denied, lifecycle.NotFound, lifecycle.Precondition,
		lifecycle.Conflict, lifecycle.Unknown, lifecycle.Unavailable, lifecycle.Timeout, lifecycle.Canceled,
		lifecycle.Incomplete, lifecycle.Deferred, lifecycle.Internal,
	},
	reflect.TypeFor[job.HostState](): {
		job.HostWaiting, job.HostHeld, job.HostRunning, job.HostSkipped, job.HostDone, job.HostRefused, job.HostFailed,
		job.HostDeferred, job.HostCanceled, job.HostUnknown, job.HostNeedsAttention,
	},
	reflect.TypeFor[job.Remedy](): {
		job.RemedyCheck, job.RemedyDetail, job.RemedyReadRun, job.RemedyContinue, job.RemedyCancel,
		job.RemedyHandOver, job.RemedyOtherProgram, job.RemedySubmit, job.RemedyUpdate, job.RemedySkip,
		job.RemedySetOption,
	},
	reflect.TypeFor[ncn.LockState](): {
		ncn.LockWaiting, ncn.LockRunning, ncn.LockInterrupted, ncn.LockHandedOver, ncn.LockFailed,
		ncn.LockSkipped, ncn.LockDrained,
	},
	reflect.TypeFor[ncn.Op]():     toValues(ncn.Ops()),
	reflect.TypeFor[crus.Order](): {crus.OrderSteps, crus.OrderAsFree},
}

func toValues[T any](list []T) (values []any) {
	for _, v := range list {
		values = append(values, v)
	}
	return values
}

var sessionStates = []any{
	maintenance.StateWaiting, maintenance.StateStarted, maintenance.StateComplete, maintenance.StateDone,
	maintenance.StateFailed,
}

var activities = []any{
	"waiting", "running", job.ActivityInterrupted, "paused", "canceling",
	lifecycle.StateDone, lifecycle.StateRefused, lifecycle.StateFailed,
	lifecycle.StateDeferred, lifecycle.StateCanceled, lifecycle.StateUnknown, lifecycle.StateNeedsAttention,
}

// fieldEnums lists the allowed values of plain string fields, by schema and field.
var fieldEnums = map[string][]any{
	"CrusSession.workload_manager_type": {"slurm"},
	"CrusStatus.workload_manager_type":  {"slurm"},
	"CrusStatus.state":                  {crusCreated, crusUpdating, crusDeleting, crusReady},
	"MaintenanceSession.state":          {maintenance.StateWaiting},
	"MaintenanceAction.type":            {maintenance.ActionPre, maintenance.ActionHost, maintenance.ActionPost},
	"JobStatus.activity":                activities,
	"JobSummary.activity":               activities,
	"NcnSpec.role":                      {ncn.Master, ncn.Worker, ncn.Storage, ncn.Standalone, ncn.AnyRole},
	"SessionState.state":                sessionStates,
	"SessionDetail.state":               sessionStates,
}

// fieldDescriptions holds one-line descriptions, by schema and field.
var fieldDescriptions = map[string]map[string]string{"NcnSpec": {
	"op": "The operation. If it erases disks, every file on them is lost unless it is backed up, " +
		"including /etc and /var/log. Only the losses that a preview lists need further consent.",
	"hosts": "Node names or aliases. Must not be empty.",
	"role": "The role that every node must have; any accepts the node's role from the inventory. " +
		"Required if the operation erases disks.",
	"image":                "The image to boot; in an upgrade, for masters and workers. Default: the current image.",
	"workerImage":          "The image for workers in an upgrade. Default: image.",
	"storageImage":         "The image for storage nodes in an upgrade.",
	"configuration":        "The configuration to apply, such as a CFS configuration. Default: the current one.",
	"storageConfiguration": "The configuration for storage nodes in an upgrade. Default: configuration.",
	"globalData":           "Values shared by all nodes. The server sets this for boot-parameters; omit it.",
	"paths":                "Additional files and directories to back up, relative to /. Requires allow.paths.",
	"consent":              "The operator's decisions, by node. Default: none, so a node with a loss is refused.",
	"force":                "The reason for changing the power state without safety checks. Requires allow.force.",
	"drain":                "Which pods to evict, delete or leave. Requires allow.drain. Default: evict all.",
	"docs":                 "The documentation package to install on a rebuilt node. The server sets this; omit it.",
	"validate":             "The test suites and their timeout. Requires allow.validate. Default: the role's suites.",
	"bootTimeout":          "How long to wait for each boot. Default: the site's boot timeout.",
	"actions":              "Site actions to run, with their parameters.",
	"checks":               "Site checks to run, with their parameters.",
	"if":                   "A site condition. A reboot or maintenance job only affects nodes that meet it.",
	"waive":                "Checks to waive, as a map from check name to reason.",
	"expectedLosses":       "The extent of each loss as it was shown, by node and loss ID. Filled in by a preview.",
	"expectedDisks":        "The IDs of the only disks that the job may erase, by node. Filled in by a preview.",
	"policy":               "The rollout policy. Default: one node at a time, halting at the first failure.",
}, "NcnDrainArgs": {
	"emptyDir":   "Evict pods with emptyDir volumes, whose data is lost. If false, they are refused. Default: true.",
	"mustFinish": "Label selectors, as for kubectl. A node is not disrupted until its matching pods have finished.",
}, "NcnConsent": {
	"unreachable": "Rebuild the node from its last backup if it is unreachable. All later changes are lost.",
	"backup":      "The files to restore: a backup's prefix, current or none. Default: the newest.",
	"disks":       "The IDs of the disks that the netboot installer erases. Default: those under /.",
	"accept":      "Losses to accept, as a map from loss ID to reason. A preview or a refusal lists the IDs.",
	"waive":       "Checks to waive on this node, as a map from check name to reason.",
}, "NcnNodePreview": {
	"disksNotScanned":  "The scan for unsaved files is off, so they are erased without being listed as losses.",
	"powerNotVerified": "The BMC or outlet reports no UUID, so a wrong address would power off another machine.",
	"stuckPods":        "Pods that are still terminating after their grace period. A drain waits if action is wait.",
	"unreachable":      "The node loses all changes since its last backup, and its disks cannot be listed.",
}, "NcnLoss": {
	"id":       "The key for accept in the node's consent, such as osds or volume:NAME.",
	"remedy":   "How to avoid the loss.",
	"accepted": "The reason in the node's consent. Omitted if the loss still needs consent.",
}, "JobDecisions": {
	"consent": "Decisions to add to the job's consent, by node.",
	"waive":   "Checks to waive on the nodes that have failed, as a map from check name to reason.",
}, "JobStatus": {
	"owner":      "The process that is running the job. Omitted if there is none.",
	"lastOwner":  "The last process that submitted or ran the open job. It may have died.",
	"waitReason": "Why the job is not starting more nodes.",
}, "JobHostStatus": {
	"blocker": "What the node is waiting for, and why. Without steps, this covers only waits outside its run.",
	"causes":  "The typed errors behind the failure, outermost first.",
}, "JournalCause": {
	"type":   "The name of the error, such as ncn.ConsentError.",
	"fields": "The fields of the error. lifecycle.Kind and lifecycle.Sentinel have only value.",
	"err":    "The text of the error that this error wraps.",
	"wraps":  "The number of following causes that belong to err.",
}}

// optionalFields may be missing or null, although their tags do not have omitempty.
var optionalFields = map[string][]string{
	"CrusSession":        {"starting_label", "upgrading_label", "failed_label", "upgrade_template_id"},
	"MaintenanceSession": {"metadata", "download", "actions"},
	"RolloutSchedule":    {"hosts"},
}

func stringSchema(values ...any) object {
	if len(values) == 0 {
		return object{"type": "string"}
	}
	return object{"type": "string", "enum": values}
}

// schemaName returns the name of a type in the document, such as JobStatus for [job.Status].
func schemaName(t reflect.Type) string {
	switch t {
	case reflect.TypeFor[Session]():
		return "CrusSession"
	case reflect.TypeFor[lifecycle.Kind]():
		return "ErrorKind"
	}
	pkg := path.Base(t.PkgPath())
	if pkg == "api" || pkg == "lifecycle" {
		return t.Name()
	}
	return strings.ToUpper(pkg[:1]) + pkg[1:] + t.Name()
}

func (s schemaRegistry) schemaForValue(v any) object { return s.schemaForType(reflect.TypeOf(v)) }

// schemaForType returns the schema of a type's JSON encoding. Structs and enums are added to s and
// returned as references.
func (s schemaRegistry) schemaForType(t reflect.Type) object {
	switch t {
	case reflect.TypeFor[time.Time]():
		return object{"type": "string", "format": "date-time"}
	case reflect.TypeFor[lifecycle.Duration]():
		return object{"type": "string", "description": "A duration with units, such as 30m or 1h30m0s."}
	case reflect.TypeFor[maintenance.Time]():
		return object{"type": "string", "description": "A UTC time such as 2020-05-17 22:30:15, or RFC 3339."}
	case reflect.TypeFor[rollout.IntOrPercent]():
		return object{"type": "string", "description": "A number of nodes, a percentage, or both: 3,25%."}
	case reflect.TypeFor[json.RawMessage]():
		return object{"type": "object", "additionalProperties": true}
	}

	switch kind := t.Kind(); {
	case kind == reflect.Struct || enums[t] != nil:
		return s.registerSchema(t)
	case kind == reflect.Pointer:
		return s.schemaForType(t.Elem())
	case kind == reflect.Slice:
		return object{"type": "array", "items": s.schemaForType(t.Elem())}
	case kind == reflect.Map && t.Elem().Kind() == reflect.Interface:
		return object{"type": "object", "additionalProperties": true}
	case kind == reflect.Map:
		return object{"type": "object", "additionalProperties": s.schemaForType(t.Elem())}
	case kind == reflect.String:
		return stringSchema()
	case kind == reflect.Bool:
		return object{"type": "boolean"}
	case kind == reflect.Float64:
		return object{"type": "number", "format": "double"}
	case kind == reflect.Uint16:
		return object{"type": "integer", "minimum": 0, "maximum": 65535}
	case kind >= reflect.Int && kind <= reflect.Uint64:
		return object{"type": "integer"}
	}
	return object{}
}

func (s schemaRegistry) registerSchema(t reflect.Type) object {
	name := schemaName(t)
	if values := enums[t]; values != nil {
		s[name] = stringSchema(values...)
	} else if s[name] == nil {
		s[name] = object{"type": "object"}
		s.addStructProperties(name, t)
	}
	return object{"$ref": "#/components/schemas/" + name}
}

// addStructProperties gives a named schema the fields of a struct, including those of embedded
// structs.
func (s schemaRegistry) addStructProperties(name string, t reflect.Type) {
	properties, required := object{}, []string{}
	for _, f := range reflect.VisibleFields(t) {
		key, options, _ := strings.Cut(f.Tag.Get("json"), ",")
		isInlined := f.Anonymous && key == ""
		if !f.IsExported() || key == "-" || isInlined {
			continue
		}

		key = cmp.Or(key, f.Name)
		schema := s.schemaForType(f.Type)
		if values := fieldEnums[name+"."+key]; values != nil {
			schema = stringSchema(values...)
		}
		if text := fieldDescriptions[name][key]; text != "" {
			schema = withDescription(schema, text)
		}

		isOptional := slices.Contains(optionalFields[name], key)
		if isOptional && f.Type.Kind() != reflect.String {
			schema["nullable"] = true
		}
		if !isOptional && !strings.Contains(options, "omit") {
			required = append(required, key)
		}
		properties[key] = schema
	}
	s[name]["properties"] = properties
	if len(required) > 0 {
		s[name]["required"] = required
	}
}

// withDescription wraps a reference, because OpenAPI 3.0 ignores the siblings of $ref.
func withDescription(schema object, text string) object {
	if schema["$ref"] != nil {
		schema = object{"allOf": []object{schema}}
	}
	schema["description"] = text
	return schema
}
