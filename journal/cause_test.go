package journal_test

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
)

// restoreError stores err in a record, and returns the error that is read back from it.
func restoreError(err error) error {
	return journal.Record{Kind: lifecycle.KindOf(err), Message: err.Error(), Causes: journal.CausesOf(err)}.Err()
}

func TestRestoredErrorHasOnlyItsOwnCauses(t *testing.T) {
	const sentinel = lifecycle.Sentinel("no rack")
	err := lifecycle.Precondition.Errorf("%w, %w", lifecycle.WrapOption(lifecycle.Denied.Errorf("no"), "Key"), sentinel)

	for range 2 { // the job records the restored error of a run again
		err = restoreError(err)

		require.Equal(t, lifecycle.Precondition, lifecycle.KindOf(err))
		require.ErrorIs(t, err, lifecycle.Denied)
		require.ErrorIs(t, err, sentinel)
		require.NotErrorIs(t, err, lifecycle.Sentinel("no row"))
		require.NotErrorIs(t, err, lifecycle.Timeout)
		require.NotErrorAs(t, err, new(*lifecycle.LockedError))
		require.NotErrorAs(t, err, new(interface{ Timeout() bool }))

		var option *lifecycle.OptionError
		require.ErrorAs(t, err, &option)
		require.Equal(t, lifecycle.Denied, lifecycle.KindOf(option.Err))
		require.NotErrorIs(t, option.Err, sentinel)
	}
}

// redactedError hides the text of the error that it wraps.
type redactedError struct{ error }

func (redactedError) Error() string   { return "the login failed" }
func (e redactedError) Unwrap() error { return e.error }

func TestRedactedOutputIsNotRecorded(t *testing.T) {
	inner := &lifecycle.ExitError{Command: "login hunter2", Status: 1, Stderr: "hunter2"}

	for name, cause := range map[string]error{"original cause": inner, "restored cause": restoreError(inner)} {
		t.Run(name, func(t *testing.T) {
			restored := restoreError(redactedError{cause})

			var exit *lifecycle.ExitError
			require.ErrorAs(t, restored, &exit)
			require.Equal(t, &lifecycle.ExitError{Status: 1}, exit)
		})
	}
}

func TestRedactedCauseIsNotRecorded(t *testing.T) {
	inner := lifecycle.WrapOption(lifecycle.Denied.Errorf("the password hunter2 is wrong"), "Key")

	for name, cause := range map[string]error{"original cause": inner, "restored cause": restoreError(inner)} {
		t.Run(name, func(t *testing.T) {
			redacted := redactedError{cause}

			stored, err := json.Marshal(journal.CausesOf(redacted))

			require.NoError(t, err)
			require.NotContains(t, string(stored), "hunter2")
			var option *lifecycle.OptionError
			require.ErrorAs(t, restoreError(redacted), &option)
			require.ErrorIs(t, option, lifecycle.Denied)
		})
	}
}

func TestCauseSurvivesAMessageWithoutItsHost(t *testing.T) {
	cause := lifecycle.Wrap(lifecycle.Denied.Errorf("wrong password"), "w1")
	err := lifecycle.Wrap(lifecycle.WrapOption(cause, "Key"), "w1")
	stored := journal.Record{Kind: lifecycle.Denied, Message: lifecycle.CauseText(err), Causes: journal.CausesOf(err)}

	storedAgain := restoreError(stored.Err())

	var option *lifecycle.OptionError
	require.ErrorAs(t, storedAgain, &option)
	require.EqualError(t, option.Err, cause.Error())
}
