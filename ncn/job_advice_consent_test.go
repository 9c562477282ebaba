package ncn

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
)

func TestAdviceThatLosesDataIsOnlyAnAlternative(t *testing.T) {
	type offer struct {
		remedy        job.Remedy
		isAlternative bool
	}
	check := offer{remedy: job.RemedyCheck}
	update := offer{remedy: job.RemedyUpdate}
	alternative := offer{remedy: job.RemedyUpdate, isAlternative: true}
	backups := func(candidates ...string) error { return &ConsentError{Backup: &Choice{Candidates: candidates}} }
	unreachable := func(n UnreachableNode) error { return &ConsentError{Unreachable: &n} }

	tests := map[string]struct {
		refusal error
		want    []offer
	}{
		"needs no consent": {refused, nil},
		"two backups":      {backups("first", "second"), []offer{update, alternative}},
		"no backup":        {backups(NoFiles), []offer{alternative}},
		"loss":             {&ConsentError{Losses: []Loss{{ID: lossMirror}}}, []offer{alternative}},
		"dead":             {unreachable(UnreachableNode{}), []offer{check, alternative}},
		"alive":            {unreachable(UnreachableNode{Alive: true}), []offer{check}},
		"maybe installed": {
			unreachable(UnreachableNode{Alive: true, MayBeInstalled: true}),
			[]offer{check, alternative},
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			f := newFixture()
			b := batch{site: f.site, spec: f.spec}
			status := job.Status{State: lifecycle.StateFailed}

			var got []offer
			for _, advice := range b.adviseConsent(t.Context(), status, NodeState{Node: "w1"}, Consent{}, tt.refusal) {
				got = append(got, offer{advice.Remedy, advice.Alternative})
			}

			require.Equal(t, tt.want, got)
		})
	}
}

func TestRefusalWithoutABackupSaysWhatNoneMeans(t *testing.T) {
	refusal := &ConsentError{Backup: &Choice{Reason: "the node has no backup", Candidates: []string{NoFiles}}}

	require.ErrorContains(t, refusal, "without its files")
}
