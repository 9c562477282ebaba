package advice_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/advice"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

func render(status job.Status) advice.Text {
	const movesJournal = false
	return advice.Render(status, movesJournal, func(args ...string) string { return advice.ShellJoin(args) })
}

// The reason may name a file of a compromised node.
func TestCommentAddsNoCommand(t *testing.T) {
	const fileNames = "/a\nid $(id) `id` ;id /(e:id:)"
	status := job.Status{ID: "j", Advice: []job.Advice{{Remedy: job.RemedyContinue, Reason: fileNames}}}

	next := render(status).Next

	require.Len(t, next, 1)
	require.True(t, strings.HasPrefix(next[0].String(), "continue j "))
	require.False(t, strings.ContainsAny(next[0].String(), "\n$`;("), next[0].String())
}

func TestNoCommandHasAnEmptyJobID(t *testing.T) {
	update := job.SubmitAdvice(ncn.Spec{Op: ncn.OpRebuild, Hosts: []string{"n1"}}, "n1", "")
	remedies := []job.Remedy{
		job.RemedyContinue, job.RemedySkip, job.RemedyCancel, job.RemedyUpdate, job.RemedyHandOver, job.RemedyDetail,
		job.RemedyReadRun,
	}
	for _, remedy := range remedies {
		t.Run(string(remedy), func(t *testing.T) {
			for _, isAlternative := range []bool{false, true} {
				a := job.Advice{Remedy: remedy, Kind: update.Kind, Spec: update.Spec, Alternative: isAlternative}
				status := job.Status{Kind: a.Kind, Spec: a.Spec, Advice: []job.Advice{a}}

				text := render(status)

				require.Empty(t, slices.Concat(text.Details, text.Next), remedy)
				require.Empty(t, text.Alternatives, remedy)
			}
		})
	}
}

// A loss ID may name a file of a compromised node.
func TestOptionHintQuotesTheLossID(t *testing.T) {
	hint := advice.OptionHint([]string{"Site.Backups", "Consent.Accept[writes:/a=$(id)]"})

	require.Contains(t, hint, `--accept 'NODE:writes:/a\=$(id)=REASON'`)
	require.Contains(t, hint, "backups in the site file")
}

func TestReplacementIsOfferedOnlyWithAllOfItsSettings(t *testing.T) {
	hosts := []string{"n1"}
	for want, spec := range map[string]ncn.Spec{
		"rebuild n1 --docs /root/docs.rpm": {Op: ncn.OpRebuild, Hosts: hosts, Docs: "/root/docs.rpm"},
		`backup n1 --path 'srv/a\,b'`:      {Op: ncn.OpBackup, Hosts: hosts, Paths: []string{"srv/a,b"}},
		"":                                 {Op: ncn.OpReboot, Hosts: hosts, BootTimeout: 1},
	} {
		text := render(job.Status{ID: "j", Advice: []job.Advice{job.SubmitAdvice(spec, "", "")}})

		if want == "" {
			require.Empty(t, text.Next)
			require.Len(t, text.Hints, 1)
			require.Contains(t, text.Hints[0], "boot timeout")
			continue
		}
		require.Equal(t, advice.Next(want).Next, text.Next)
	}
}
