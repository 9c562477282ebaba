package advice

import (
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// UpdatedSpec returns the job's spec with the operator's consent and waivers added, for
// [job.Service.Update]; see [ncn.Spec.WithConsent]. The job limits the new waivers to the nodes
// that have failed.
func UpdatedSpec(s job.Status, answers map[string]ncn.Consent, waive ncn.Waivers) (ncn.Spec, error) {
	spec, err := job.SpecOf[ncn.Spec](s)
	if err != nil {
		return spec, lifecycle.Invalid.Errorf("job %s does not accept consent or waivers; continue it without them",
			s.ID)
	}

	if spec.Waive == nil && len(waive) > 0 {
		spec.Waive = ncn.Waivers{}
	}
	maps.Copy(spec.Waive, waive)
	return spec.WithConsent(answers), nil
}

// ConsentFlags returns the consent and the waivers of a spec as flags of ncnctl.
func ConsentFlags(spec ncn.Spec) []string { return listAddedFlags(ncn.Spec{}, spec) }

// listAddedFlags returns the flags for the consent and waivers that are in spec but not in old.
func listAddedFlags(old, spec ncn.Spec) (args []string) {
	addReasons := func(flag, prefix string, before, after map[string]string) {
		for _, name := range slices.Sorted(maps.Keys(after)) {
			if after[name] != before[name] {
				args = append(args, flag, formatReasonFlag(prefix, name, after[name]))
			}
		}
	}

	for _, host := range slices.Sorted(maps.Keys(spec.Consent)) {
		before, after := old.Consent[host], spec.Consent[host]
		if after.Unreachable && !before.Unreachable {
			args = append(args, "--unreachable", host)
		}
		if after.Backup != "" && after.Backup != before.Backup {
			args = append(args, "--from", host+"="+after.Backup)
		}
		if !slices.Equal(after.Disks, before.Disks) {
			for _, id := range after.Disks {
				args = append(args, "--disk", host+"="+id)
			}
		}
		addReasons("--accept", host+":", before.Accept, after.Accept)
		addReasons("--waive", host+":", before.Waive, after.Waive)
	}

	addReasons("--waive", "", old.Waive, spec.Waive)
	return args
}

// formatReasonFlag returns the value of --accept or --waive.
func formatReasonFlag(prefix, name, reason string) string {
	return prefix + strings.ReplaceAll(name, "=", `\=`) + "=" + reason
}

// Losses returns all losses of a node that the job refused for lack of consent, or nil.
func Losses(h job.HostStatus) []ncn.Loss {
	if refusal, ok := errors.AsType[*ncn.ConsentError](h.Err()); ok {
		return refusal.Losses
	}
	return nil
}
