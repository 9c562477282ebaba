package itest_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// rows maps rows of the reliability study's fault table to the tests that cover them. Unit tests
// come first, and tests against real programs last. The text after a colon names a test case.
var rows = map[string][]string{
	"3 the program dies between a member's removal and its return": {
		"etcd.TestRemoveAndAddResumeAfterACrash",
	},
	"4 the response about a new member is lost": {
		"etcd.TestLostResponses",
		"etcd.TestOutcomeUnknown",
	},
	"7 duplicate members, members without a name": {
		"etcd.TestRandomMembers",
		"etcd.TestCheckCanLeaveRefuses: a duplicate name",
		"etcd.TestFindMember",
	},
	"8 another voter fails meanwhile": {
		"etcd.TestLeaveWaitsForOtherMembers",
		"etcd.TestJoinWithAnotherVoterDown",
		"internal/test/itest.TestEtcd: other voters fail",
	},
	"10 SSH is cut in the middle of a wipe": {
		"ncn/tests/rebuild.TestConnectionCutInTheMiddleOfAWipe",
		"ncn/sshrun.TestACutMidCommandIsUnknown",
		"internal/test/itest.TestSSHDSessionIsKilled",
		"internal/test/itest.TestSSHDKilledInAStream",
		"internal/test/itest.TestWipeBehindACutConnection",
	},
	"11 SSH hangs": {
		"ncn/sshrun.TestAHungPeerIsDetected",
		"ncn/sshrun.TestTheContextEndsACommand",
		"ncn/sshrun.TestAHandshakeThatHangsIsUnavailable",
		"ncn/sshrun.TestASilentConnectionIsReplaced",
		"internal/test/itest.TestSSHDDeadline",
		"internal/test/itest.TestSSHDNeighboursOfAnAbandonedCommand",
	},
	"12 another host key": {
		"ncn/sshrun.TestHostKeys",
		"ncn/sshrun.TestPinsAndRotation",
		"ncn/tests/rebuild.TestRefusals: wrong host key",
		"internal/test/itest.TestSSHDTrust",
		"internal/test/itest.TestSSHDKeepHostKeys",
		"internal/test/itest.TestSSHDHostCertificates",
	},
	"13 the right key, the wrong machine": {
		"ncn/tests/rebuild.TestRefusals: right key, wrong xname",
		"internal/test/itest.TestScriptWipeRefuses",
		"internal/test/itest.TestWipeRefusesLoopDevices: in another machine by now",
		"internal/test/itest.TestWipeRefusesLoopDevices: in another machine in the last moment",
	},
	"14 disks are renamed, appear, have no identity": {
		"ncn/internal/disk.TestRandomMachines",
		"ncn/internal/disk.TestSelectionDetectsChangedDisks",
		"ncn/tests/rebuild.TestRefusals: a disk without an identity",
		"internal/test/itest.TestWipeFollowsRenamedDisks",
		"internal/test/itest.TestWipeRefusesLoopDevices: appeared after the plan",
		"internal/test/itest.TestWipeRefusesLoopDevices: appeared in the last moment",
		"internal/test/itest.TestWipeRefusesLoopDevices: without identity",
	},
	"15 lsblk knows of no file system where there is one": {
		"internal/test/itest.TestDisksAreProbed",
		"internal/test/itest.TestWipeRefusesLoopDevices: of a Ceph OSD",
		"internal/test/itest.TestWipeRefusesLoopDevices: of two file systems",
	},
	"16 a disk is mounted or held": {
		"ncn/tests/rebuild.TestRefusals: a mounted disk",
		"ncn/tests/rebuild.TestRefusals: a foreign volume group",
		"internal/test/itest.TestWipeRefusesLoopDevices: mounted",
		"internal/test/itest.TestWipeRefusesLoopDevices: swapped on",
		"internal/test/itest.TestWipeStopsAtAHeldDisk",
		"internal/test/itest.TestWipeUnderPodsOfDaemonSets",
	},
	"17 the wipe fails at one of the disks": {
		"ncn/tests/rebuild.TestRebuildStopsAtADiskThatBecomesBusy",
		"internal/test/itest.TestWipeStopsWhereADiskIsTaken",
	},
	"18 a BMC accepts a command and does nothing": {
		"power.TestOperations",
		"power/ipmi.TestIgnoredCommand",
		"power/redfish.TestPersonality",
		"ncn/tests/rebuild.TestFatalFaultsLeaveNoNodeArmed: the BMC never obeys",
	},
	"19 a BMC is slow, or has no session left": {
		"power/ipmi.TestSessionSlots",
		"power/ipmi.TestConcurrent",
		"power/ipmi.TestQueuedOperationHonorsContext",
		"power/ipmi.TestHangingBMC",
		"power/redfish.TestOperationsAreSerializedPerBMC",
		"internal/test/itest.TestBadNetworkToIPMISimulator",
		"internal/test/itest.TestBadNetworkPowerOperations",
		"internal/test/itest.TestBadNetworkFromIPMITool",
	},
	"20 a soft power-off is ignored": {
		"power.TestOperations: soft first, ignored, then hard",
		"power.TestOperations: soft first, force is refused",
	},
	"26 an upload is torn": {
		"backup.TestVerifyFindsDamage",
		"backup.TestVerifyReportsMismatch",
		"backup.TestBoundedMemory",
		"backup/s3store.TestTornUploadLeavesNoObject",
		"ncn/tests/rebuild.TestBackupThatDoesNotReadBack",
		"internal/test/itest.TestS3KilledUpload",
		"internal/test/itest.TestS3WrongDigest",
	},
	"27 a store rejects checksums in trailers": {
		"backup/s3store.TestUploadsHaveDigestsButNoTrailers",
		"backup/s3store.TestConformanceOfDialects",
	},
	"28 an archive that must not be unpacked": {
		"backup.TestCheckRefuses",
		"backup.FuzzCheck",
		"backup.TestCheckLimits",
		"backup.TestExtract",
		"backup.TestAllowLinksToRejectsEscapes",
	},
	"38 traversal": {
		"bootsrv.TestHostilePaths",
		"bootsrv.TestHostileAttributes",
		"bootsrv.TestHostileFileNames",
		"bootsrv.FuzzRoute",
	},
	"39 SSRF": {
		"bootsrv.TestURLSourceRebinding",
		"bootsrv.TestURLSourceRedirects",
		"bootsrv.TestURLSourceRefusesAddresses",
		"bootsrv.TestEgressAddresses",
		"bootsrv/gitsource.TestFetchRefusesAddresses",
	},
	"40 a hostile git repository": {
		"bootsrv/gitsource.TestFetchHostilePacks",
		"bootsrv/gitsource.TestFetchHostileObjects",
		"bootsrv/gitsource.TestFetchEndlessServers",
		"bootsrv/gitsource.TestFetchRefusesURLs",
	},
	"41 who a node is, behind proxies": {
		"bootsrv.TestIdentifyNode",
		"bootsrv.TestHostileHeaders",
	},
	"43 guessing passwords": {
		"bootsrv.TestPasswordRate",
		"bootsrv.TestPasswordGlobalRateLimit",
		"bootsrv.TestHostileGuessing",
		"bootsrv.TestHostileSlowBody",
	},
	"44 secrets in logs, errors, arguments": {
		"..TestSecretIsNeverShown",
		"ncn/tests/rebuild.TestNoSecretInTheJournal",
		"power/ipmi.TestPassword",
		"power/redfish.TestPassword",
		"backup/s3store.TestSecretsStaySecret",
		"internal/test/itest.TestSSHDNothingInTheProcessList",
	},
	"45 slow and giant requests": {
		"bootsrv.TestHostileSlowHeaders",
		"bootsrv.TestHostileSlowReaders",
		"bootsrv.TestHostileUnsentBody",
		"bootsrv.TestHostileRequests",
		"bootsrv.TestPasswordForeignPage",
	},
	"46 hostile packages": {
		"bootsrv/rpmtar.TestConvertRefusesUnsafePackages",
		"bootsrv/rpmtar.TestConvertLimits",
		"bootsrv/rpmtar.TestDamaged",
		"bootsrv/rpmtar.FuzzConvert",
		"bootsrv.TestDownloadConvertsOnce",
		"bootsrv.TestDownloadConversionFails",
	},
}

// TestFaultRows checks that every test and case in rows still exists.
func TestFaultRows(t *testing.T) {
	require.Len(t, rows, 26)

	for fault, references := range rows {
		t.Run(fault, func(t *testing.T) {
			for _, reference := range references {
				assert.True(t, testExists(t, reference), "there is no %s", reference)
			}
		})
	}
}

// testExists looks for "package.Test" or "package.Test: case" in the source code.
func testExists(t *testing.T, reference string) bool {
	name, testCase, hasCase := strings.Cut(reference, ": ")
	dot := strings.LastIndexByte(name, '.')
	dir, test := name[:dot], name[dot+1:]
	paths, err := filepath.Glob(filepath.Join("../../..", dir, "*_test.go"))
	require.NoError(t, err)

	return slices.ContainsFunc(paths, func(path string) bool {
		text, err := os.ReadFile(path)
		require.NoError(t, err)
		_, body, found := strings.Cut(string(text), "\nfunc "+test+"(")
		if !found {
			return false
		}

		body, _, _ = strings.Cut(body, "\nfunc ")
		return !hasCase || strings.Contains(body, `"`+testCase+`"`)
	})
}
