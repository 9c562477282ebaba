package csm_test

import (
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/ncn/csm"
)

// Each script must be self-contained, so both have a copy of the functions that decide whether a
// client may log out. If the copies differed, the check could allow a logout that then fails.
func TestISCSIScriptsHaveTheSameLogoutRule(t *testing.T) {
	functions := regexp.MustCompile(`(?s)has_disks\(\) \{.*may_log_out\(\) \{.*?\n\}\n`)

	inCheck := functions.FindString(csm.Scripts()["csm.iscsi-status"])
	inChange := functions.FindString(csm.Scripts()["csm.iscsi-change"])

	require.NotEmpty(t, inCheck)
	require.Equal(t, inCheck, inChange)
}
