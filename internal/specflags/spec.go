package specflags

import (
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle/ncn"
)

// FormatSpec returns the flags for a spec, and the names of the settings that they cannot express.
// The caller formats the operation, the hosts, the consent and the waivers. ok is false if the
// actions and checks have different parameters, because --set applies to all of them.
func FormatSpec(spec ncn.Spec) (flags, omitted []string, ok bool) {
	// Each field is cleared once it is dealt with, so that those that remain are the omissions.
	add := func(flag, value string) {
		if value != "" {
			flags = append(flags, flag, value)
		}
	}
	op := take(&spec.Op)
	spec.Hosts, spec.Consent, spec.Waive = nil, nil, nil
	spec.Role, spec.ExpectedDisks, spec.ExpectedLosses = "", nil, nil // the operator confirms these again

	add("--image", formatImage(take(&spec.Image)))
	add("--worker-image", formatImage(take(&spec.WorkerImage)))
	add("--storage-image", formatImage(take(&spec.StorageImage)))
	add("--configuration", take(&spec.Configuration))
	add("--storage-configuration", take(&spec.StorageConfiguration))
	add("--force", take(&spec.Force))
	add("--if", take(&spec.If))
	if op == ncn.OpRebuild || op == ncn.OpUpgrade {
		add("--docs", take(&spec.Docs))
	}
	if op == ncn.OpBackup || op == ncn.OpWipe {
		for _, path := range take(&spec.Paths) {
			add("--path", strings.ReplaceAll(path, ",", `\,`))
		}
	}
	add("--reboot-if", take(&spec.RebootIf))

	uses, ok := formatUses(take(&spec.Actions), take(&spec.Checks))
	policy, hasPolicy := FormatPolicy(take(&spec.Policy))
	drain, hasDrain := FormatDrain(op, take(&spec.Drain))

	omitted = nameSetFields(spec)
	if !hasPolicy {
		omitted = append(omitted, "schedule")
	}
	if !hasDrain {
		omitted = append(omitted, "drain rules")
	}
	slices.Sort(omitted)
	return slices.Concat(flags, uses, policy, drain), omitted, ok
}

// take returns the value of a field, and clears the field.
func take[T any](field *T) (value T) {
	value, *field = *field, value
	return value
}

// nameSetFields returns names such as "boot timeout" for the fields that are not empty.
func nameSetFields(spec ncn.Spec) (names []string) {
	for field, value := range reflect.ValueOf(spec).Fields() {
		isList := value.Kind() == reflect.Slice || value.Kind() == reflect.Map
		if !value.IsZero() && (!isList || value.Len() > 0) {
			name := strings.ToLower(wordStart.ReplaceAllString(field.Name, " $0"))
			names = append(names, strings.Replace(name, "validate", "validation", 1))
		}
	}
	return names
}

func formatUses(actions, checks []ncn.Use) (flags []string, haveSameParams bool) {
	uses := slices.Concat(actions, checks)
	if len(uses) == 0 {
		return nil, true
	}

	for _, use := range actions {
		flags = append(flags, "--action", use.Name)
	}
	for _, use := range checks {
		flags = append(flags, "--check", use.Name)
	}
	params := uses[0].Params
	for _, key := range slices.Sorted(maps.Keys(params)) {
		flags = append(flags, "--set", key+"="+formatParam(params[key]))
	}
	return flags, !slices.ContainsFunc(uses, func(u ncn.Use) bool { return !reflect.DeepEqual(u.Params, params) })
}

func formatImage(image *ncn.ImageRef) string {
	if image == nil {
		return ""
	}
	return image.Path + ":" + image.Version
}

// formatParam formats a parameter the way --set parses it: as JSON, or else as plain text.
func formatParam(value any) string {
	if text, ok := value.(string); ok && !json.Valid([]byte(text)) {
		return text
	}
	text, _ := json.Marshal(value) // the value was read from JSON
	return string(text)
}
