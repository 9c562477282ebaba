package unsaved

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

func TestScriptHasTheSameSharedDirectories(t *testing.T) {
	require.Contains(t, machine.Scripts()["ncn.unsaved"], `"^`+sharedDirs+`$"`)
}

func TestCheckPatterns(t *testing.T) {
	require.NoError(t, CheckPatterns(append(Scope{}.patterns(), "/", "/srv/a b/", "~/.npm", `/srv/\[1]`)))
	for _, p := range []string{"", "~", "~ann/a", "srv", "//", "/.", "/srv/..", "/srv/[", "/a\n/", "/srv//a"} {
		require.ErrorIs(t, CheckPatterns([]string{p}), lifecycle.Invalid, p)
	}
}

func TestDamagedOrOversizedOutputIsIncomplete(t *testing.T) {
	var many strings.Builder
	for i := range maxLocations + 1 {
		fmt.Fprintf(&many, "1 1 /%d\t/%[1]d\n", i)
	}
	for _, output := range []string{"", "1 1 /a\t/a/complete\n", "garbage\ncomplete\n", many.String() + "complete\n"} {
		require.False(t, parseReport(output).Complete, "%.40q", output)
	}
}

// The journal stores a report as JSON, and the IDs of accepted losses must survive that.
func FuzzParseReport(f *testing.F) {
	f.Add("2 10 /srv/\xff\t/srv/\xff/b\ncomplete\n")
	f.Fuzz(func(t *testing.T, output string) {
		text, err := json.Marshal(parseReport(output))
		require.NoError(t, err)
		var stored Report
		require.NoError(t, json.Unmarshal(text, &stored))
		require.Equal(t, parseReport(output), stored)
	})
}

func TestNFSExportsAreNotDisposable(t *testing.T) {
	for name, isState := range map[string]bool{
		"state": true, "etab": true, "sm.bak/filer": true, "statd/state": true, "nfsdcld/main.sqlite": true,
		"exports/pv2/table": false, "default-db-pvc-1/table": false,
	} {
		require.Equal(t, isState, isSkipped(Scope{}.patterns(), "/var/lib/nfs/"+name), name)
	}
}
