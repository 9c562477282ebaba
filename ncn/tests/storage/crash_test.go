package storage_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestRebuildSurvivesACrashReport(t *testing.T) {
	rig.Run(t, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
		f.After("boot", fakeaccess.ClusterOf(f.Cluster).ReportCephCrash)

		require.NoError(t, f.Run(ncn.OpRebuild, "ncn-s002"))

		require.Equal(t, "HEALTH_OK\n", cephHealth(f.Cluster))
	})
}

// A Ceph daemon occasionally crashes while its node shuts down. It runs again after the boot, but
// Ceph warns for two weeks unless somebody archives the report.
func TestRebootSurvivesACrashReportOrNamesTheRemedy(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpReboot, ncn.OpMaintain} {
		rig.Subtest(t, string(op), rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			crash := ncn.Func(func(context.Context, ncn.Task) error {
				fakeaccess.ClusterOf(f.Cluster).ReportCephCrash()
				return nil
			})
			f.Site.Actions = append(f.Site.Actions, rig.AlwaysAction("update", ncn.Drained, crash))

			err := f.Run(op, "ncn-s002")

			require.ErrorContains(t, err, "ceph crash archive")
			require.Contains(t, cephHealth(f.Cluster), "crashed", "the update may have caused the crash")

			f.RunCeph("crash", "archive-all")

			require.NoError(t, f.Run(ncn.OpUnlock, "ncn-s002"))
			require.Empty(t, f.MaintenanceLocks())
		})
	}
}

func TestRefusalForAnEarlierCrashReportNamesTheRemedy(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpReboot, ncn.OpRebuild} {
		rig.Subtest(t, string(op), rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			fakeaccess.ClusterOf(f.Cluster).ReportCephCrash()
			boot := f.Machine("ncn-s002").BootID()

			err := f.Run(op, "ncn-s002")

			require.ErrorContains(t, err, "ceph crash archive")
			require.Equal(t, boot, f.Machine("ncn-s002").BootID())
		})
	}
}
