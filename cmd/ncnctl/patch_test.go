package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
)

func TestBuiltInPatchShowsPackages(t *testing.T) {
	onCluster(t, fakes.Layout{Standalone: 2}, func(o operator) {
		o.Machine("host1").SetUpdates(fakes.Updates{Pending: []string{"openssl"}, Held: []string{"nginx"}})
		patch := func(more ...string) string {
			code, stdout, stderr := o.run(append([]string{"maintain", "--all", "--action", "patch"}, more...)...)
			require.Zero(o.t, code, stderr)
			return stdout
		}

		dryRun := patch("--dry-run")
		require.Contains(o.t, dryRun, "Packages on host1: 1 pending (openssl); 1 held back (nginx)\n")
		require.Contains(o.t, dryRun, "Nothing but the package lists was changed.")

		require.Regexp(o.t, `"changed": \[\s*"openssl"`, patch("--confirm", "lab:2", "-o", "json"))

		require.Contains(o.t, patch("--dry-run"), "The package lists of these nodes were refreshed.")
		require.Regexp(o.t, `"held": \[\s*"nginx"`, patch("-o", "json"), "although there is no job")
	})
}

func TestLogsFindTheBuiltInPatchByItsName(t *testing.T) {
	onCluster(t, fakes.Layout{Standalone: 1}, func(o operator) {
		o.Machine("host1").SetUpdates(fakes.Updates{Pending: []string{"openssl"}})
		code, _, stderr := o.run("maintain", "host1", "--action", "patch", "--confirm", "host1")
		require.Zero(o.t, code, stderr)

		code, stdout, stderr := o.run("logs", "host1", "action-patch")

		require.Zero(o.t, code, stderr)
		require.Contains(o.t, stdout, "1 changed (openssl)")
	})
}
