package main

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/restapi"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestPrintedCommandUnpacksTheRescueCopyOfItsJob(t *testing.T) {
	onKubeadmCluster(t, withoutBMCs, func(o operator) {
		key := fakes.File{Mode: 0o600, Data: []byte("key")}
		require.NoError(o.t, o.Machine("worker1").PutFile("/etc/wireguard/wg0.conf", key))

		stdout, stderr := o.expect(exitOK, "rebuild worker1 --confirm worker1")
		o.expect(exitOK, "rebuild worker1 --confirm worker1") // its copy has only the new image's files

		require.Contains(o.t, stderr, "A rescue copy will keep /etc")
		printed := regexp.MustCompile(`ncnctl (backups worker1\.rescue .*--unpack) worker1\.rescue\n`)
		command := printed.FindStringSubmatch(stdout)
		require.NotNil(o.t, command, stdout)
		dir := o.t.TempDir()
		o.expect(exitOK, command[1]+" "+dir)
		text, err := os.ReadFile(dir + "/etc/wireguard/wg0.conf")
		require.NoError(o.t, err)
		require.Equal(o.t, "key", string(text))

		id := o.listJobs()[1].ID
		progress := getReply[restapi.JobProgress](o.t, o.newReadOnlyAPI(o.newServer()), "/jobs/"+id)
		copies := progress.Job.Hosts[0].RescueCopies
		require.Len(o.t, copies, 1)
		require.Contains(o.t, command[1], "--from "+copies[0]+" ")
		shown, _ := o.expect(exitOK, "show "+id)
		require.Contains(o.t, shown, "Rescue copy of worker1: "+copies[0])
	})
}

func TestRescueCopiesOfEarlierJobsAreNotPrinted(t *testing.T) {
	onKubeadmCluster(t, withoutBMCs, func(o operator) {
		o.expect(exitOK, "rebuild worker1 --confirm worker1")

		stdout, _ := o.expect(exitOK, "rebuild worker1 --confirm worker1")

		require.Len(o.t, regexp.MustCompile(`--unpack \S+`).FindAllString(stdout, -1), 1)
	})
}

func TestEachRescueCopyOfAJobIsUnpackedIntoItsOwnDirectory(t *testing.T) {
	onKubeadmCluster(t, withoutBMCs, func(o operator) {
		o.failJobAt("worker1", "arm", "rebuild worker1")

		stdout, _ := o.expect(exitOK, "continue worker1 --confirm worker1")

		dirs := regexp.MustCompile(`--unpack \S+`).FindAllString(stdout, -1)
		require.Equal(o.t, []string{"--unpack worker1.rescue", "--unpack worker1.rescue.2"}, dirs)
	})
}

func TestPromptNamesTheNodesWithoutARescueCopy(t *testing.T) {
	var out strings.Builder
	nodes := []ncn.NodePreview{{Node: "worker1", TakesRescueCopy: true}, {Node: "worker2"}}

	printFateOfOtherFiles(&console{w: &out}, ncn.Spec{Op: ncn.OpRebuild}, nodes)

	require.Contains(t, out.String(), "Nodes without a new rescue copy: worker2\n")
}

func TestPromptNamesWhatTheRescueCopyLacksAndOffersABackup(t *testing.T) {
	onKubeadmCluster(t, withBMCs, func(o operator) {
		o.addVolume("db")
		for _, name := range []string{"/opt/agent/state", "/opt/no[pattern]"} {
			require.NoError(o.t, o.Machine("worker1").PutFile(name, fakes.File{Data: []byte("x")}))
		}

		prompt := o.answer("no", exitRefused, "rebuild worker1 --accept-shown copies")

		require.Contains(o.t, prompt, "Not in the rescue copy of worker1: volume:db\n")
		require.Contains(o.t, prompt, "# archive:\n#   paths:\n#     worker:\n#       - \"/opt/agent\"\n# To erase")
		require.Contains(o.t, prompt, "# disposable:\n")
		o.site.BackupPaths = map[lifecycle.Role][]string{ncn.Worker: {"/opt/agent"}}
		o.expectNoChange(exitOK, "rebuild worker1 --dry-run --accept volume:db=copies --accept data:/opt/no[pattern]=x")
	})
}

func TestUnpackListsTheLinksThatItSkips(t *testing.T) {
	onKubeadmCluster(t, withoutBMCs, func(o operator) {
		m := o.Machine("worker1")
		require.NoError(o.t, m.PutFile("/etc/nginx/shop", fakes.File{Mode: 0o600, Data: []byte("x")}))
		require.NoError(o.t, m.PutFile("/etc/nginx/near", fakes.File{Mode: os.ModeSymlink, Link: "shop"}))
		require.NoError(o.t, m.PutFile("/etc/nginx/far", fakes.File{Mode: os.ModeSymlink, Link: "/etc/nginx/shop"}))
		o.expect(exitOK, "rebuild worker1 --confirm worker1")

		stdout, _ := o.expect(exitOK, "backups worker1.rescue --unpack "+o.t.TempDir())

		require.Contains(o.t, stdout, "Skipped link: etc/nginx/far -> /etc/nginx/shop\n")
		require.NotContains(o.t, stdout, "Skipped link: etc/nginx/near")
	})
}
