package ncn

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

func TestSpecRefusesMalformedConsent(t *testing.T) {
	because := func(reason string) Consent { return Consent{Accept: map[string]string{lossMirror: reason}} }
	disks := func(ids ...string) Consent { return Consent{Disks: ids} }
	tests := map[string]struct {
		consent Consent
		want    error
	}{
		"reason":             {because("one disk has failed"), nil},
		"blank reason":       {because(" "), lifecycle.Invalid},
		"placeholder reason": {because(reasonPlaceholder), lifecycle.Invalid},
		"disks":              {disks("wwn-a", "serial-b"), nil},
		"empty disk list":    {Consent{Disks: []string{}}, lifecycle.Invalid},
		"device name":        {disks("dm-0"), lifecycle.Invalid},
		"empty serial":       {disks("serial-"), lifecycle.Invalid},
		"newline in an ID":   {disks("wwn-a\nwwn-b"), lifecycle.Invalid},
		"duplicate disk":     {disks("wwn-a", "wwn-a"), lifecycle.Invalid},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			spec := Spec{Op: OpRebuild, Role: Worker, Hosts: []string{"w1"}}
			spec.setConsent(tt.consent)

			require.ErrorIs(t, spec.Check(), tt.want)
		})
	}
}

func TestSpecRefusesConsentWithForce(t *testing.T) {
	spec := Spec{Op: OpPowerOff, Hosts: []string{"w1"}}
	spec.setConsent(Consent{Accept: map[string]string{lossOutlet: "checked the cable"}})
	require.NoError(t, spec.Check())

	spec.Force = "fire"
	require.ErrorIs(t, spec.Check(), lifecycle.Invalid)
}

func TestConsentOfTheFirstHostDoesNotCoverTheOthers(t *testing.T) {
	spec := newFixture(with{accepted(LossOSDs)}).spec
	require.True(t, spec.destroysOSDs())

	spec.Hosts = append(spec.Hosts, "w2")
	require.False(t, spec.destroysOSDs())
}

func TestWithConsentRenewsOnlyTheAnswers(t *testing.T) {
	lasting := Consent{Backup: "w1/first", Disks: []string{"wwn-a"}, Accept: map[string]string{lossMirror: "why"}}
	spec := Spec{Consent: map[string]Consent{
		"w1": lasting, "w2": {Unreachable: true, Backup: NoFiles}, "w3": {Backup: CurrentFiles},
	}}

	got := spec.WithConsent(map[string]Consent{"w1": {Unreachable: true}})

	want := lasting
	want.Unreachable = true
	require.Equal(t, map[string]Consent{"w1": want}, got.Consent)
}
