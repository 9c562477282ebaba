package ncn

import (
	"context"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/internal/test/stub"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/ceph"
	"github.com/ncnkit/lifecycle/ncn/internal/disk"
	"github.com/ncnkit/lifecycle/ncn/internal/files"
	"github.com/ncnkit/lifecycle/ncn/internal/volume"
)

func (f *fixture) lossIDs() string {
	var ids []string
	for _, loss := range f.evidence().listLosses() {
		ids = append(ids, loss.ID)
	}
	return strings.Join(ids, " ")
}

func TestReaderListsLosses(t *testing.T) {
	upToDate := func(f *fixture) { f.facts.UpToDate = true }
	data := func(f *fixture) { f.facts.Contents.Survey.Data = []disk.Content{{Name: "db", Path: "/srv/db"}} }
	saved := func(f *fixture) { f.files.Last.Paths = []string{"srv"} }
	mounts := func(target, uuid string) func(*fixture) {
		return func(f *fixture) { f.facts.Contents.Mounts = []disk.Mount{{Target: target, UUID: uuid}} }
	}
	newBackup := func(f *fixture) { f.facts.Source, f.facts.Backup, f.facts.Record.Paths = "new", "new", []string{"srv"} }
	olderBackup := func(paths ...string) func(*fixture) {
		return func(f *fixture) { f.facts.Source, f.savedPaths = "older", paths }
	}
	unrestored := func(f *fixture) { f.facts.NeedsRestore = true }
	raid := func(mirror, planned int) func(*fixture) {
		return func(f *fixture) {
			f.facts.Contents.Survey, f.facts.Mirror = disk.Survey{Redundancy: "raid", Mirror: mirror}, planned
		}
	}
	hadMirror := func(f *fixture) { f.files.Last.Mirror = 2 }
	unenforced := func(f *fixture) { f.facts.InstallerErases = true }
	secondDisk := func(f *fixture) { f.facts.Kept = []disk.Disk{{ID: "wwn-b"}} }
	riskyImage := func(f *fixture) { f.facts.RisksOSDs = true }
	unseen := func(f *fixture) { f.permit.LastSeen = longAgo() }
	noBMC := func(f *fixture) { f.facts.NoBMC = true }
	knownBoard := func(f *fixture) { f.files.Last.UUID = "u" }

	tests := []struct {
		name    string
		changes with
		want    string
	}{
		{"healthy", nil, ""},
		{"data", with{data}, "data:db"},
		{"data, reboot", with{data, reboots}, ""},
		{"data, installed already", with{data, onlyFinishes}, ""},
		{"data, up to date", with{data, upToDate}, ""},
		{"data in the new backup", with{data, newBackup}, ""},
		{"data beneath a kept mount", with{data, newBackup, mounts("/srv", "u")}, "data:db"},
		{"data in the older backup", with{data, olderBackup("/srv/db"), unrestored}, ""},
		{"data newer than the backup", with{data, newBackup, olderBackup("/srv/db")}, "data:db"},
		{"data missing from the backup", with{data, olderBackup("/etc"), unrestored}, "data:db"},

		{"mirror is kept", with{raid(2, 2)}, ""},
		{"mirror shrinks", with{raid(3, 2)}, "mirror"},
		{"RAID5", with{raid(0, 0)}, "mirror"},
		{"RAID5, reboot", with{raid(0, 0), reboots}, ""},
		{"mirror is lost in a second rebuild", with{hadMirror, raid(2, 0)}, "mirror"},
		{"new mirror awaits its check", with{onlyFinishes, hadMirror}, ""},
		{"new mirror is given up", with{onlyFinishes, hadMirror, accepted("mirror")}, "mirror"},
		{"no mirror to give up", with{onlyFinishes, accepted("mirror")}, ""},

		{"second disk", with{secondDisk}, ""},
		{"unprotected disk", with{secondDisk, unenforced}, "disk:wwn-b"},
		{"unprotected disk, installed already", with{secondDisk, unenforced, onlyFinishes}, ""},
		{"mount with state, installed already", with{mounts("/var", "u"), onlyFinishes}, ""},
		{"mount without a UUID, installed already", with{mounts("/srv", ""), onlyFinishes}, ""},

		{"late writes", with{saved, accepted("writes:/srv/log")}, "writes:/srv/log"},
		{"late writes outside the backup", with{accepted("writes:/srv/log")}, ""},
		{"late writes, reboot", with{saved, accepted("writes:/srv/log"), reboots}, ""},
		{"attributes", with{saved, accepted("attributes:/srv")}, "attributes:/srv"},
		{"action", with{func(f *fixture) { f.facts.ActionLosses = []Loss{{ID: "a/flag"}} }}, "action:a/flag"},

		{"destroyed OSDs", with{func(f *fixture) { f.facts.OSDs = &ceph.OSDs{All: []int{1}} }}, "osds"},
		{"risky image", with{riskyImage}, ""},
		{"risky image, unreachable", with{riskyImage, unreachable, granted}, "osds"},
		{"risky image, installed already", with{riskyImage, unreachable, onlyFinishes}, ""},
		{"risky image, just wiped", with{riskyImage, unreachable, erased}, ""},
		{"risky image, wiped long ago", with{riskyImage, unreachable, erased, unseen}, "osds"},

		{"worker without a BMC", with{noBMC}, ""},
		{"unknown board", with{noBMC, unreachable}, "board"},
		{"known board", with{noBMC, unreachable, knownBoard}, ""},
		{"unverified outlet", with{func(f *fixture) { f.facts.Switch.ConsentReason = "no label" }}, "outlet"},
		{"master", with{inRole(Master)}, ""},
		{"master without a BMC", with{inRole(Master), noBMC}, "restart"},
		{"master without a BMC, reboot", with{inRole(Master), noBMC, reboots}, ""},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			require.Equal(t, tt.want, newFixture(tt.changes).lossIDs())
		})
	}
}

func TestLossesHaveThePartsThatShowTheirGrowth(t *testing.T) {
	f := newFixture()
	f.facts.InstallerErases = true
	f.facts.System, f.facts.Kept = []disk.Disk{{ID: "wwn-a"}}, []disk.Disk{{ID: "wwn-b"}}
	f.facts.Contents.Survey.Data = []disk.Content{
		{Name: "/srv", Identity: "first", Disks: []string{"wwn-a"}},
		{Name: "/data", Identity: "second", Disks: []string{"wwn-b"}},
	}
	f.facts.OSDs = &ceph.OSDs{All: []int{1, 2}}
	f.facts.Switch.ConsentReason, f.facts.Node.BMC = "no label", "pdu/3"
	f.volumes = []volume.Volume{{Name: "db", UID: "uid", Claim: "shop/db"}}

	parts := map[string][]string{}
	for _, loss := range f.evidence().listLosses() {
		parts[loss.ID] = loss.Parts
	}

	require.Equal(t, map[string][]string{
		"volume:db": {"uid", "shop/db"}, "data:/srv": {"first"}, "disk:wwn-b": {"second"},
		"osds": {"1", "2"}, "outlet": {"pdu/3"},
	}, parts)
}

// kubeWithVolumes has PersistentVolumes, and no pods.
type kubeWithVolumes struct {
	kubeWithoutNodes
	volumes []kube.Object
}

func (k kubeWithVolumes) Objects(context.Context, kube.ObjectQuery) ([]kube.Object, error) {
	return k.volumes, nil
}

func (kubeWithVolumes) Pods(context.Context, kube.PodQuery) (kube.PodList, error) {
	return kube.PodList{}, nil
}

// localVolume gives the node the bound volume db, whose directory is in the given state.
func localVolume(state string) func(*fixture) {
	const text = `{"spec": {"local": {"path": "/data/db"}}, "status": {"phase": "Bound"}}`
	return func(f *fixture) {
		f.site.Kube = kubeWithVolumes{volumes: []kube.Object{{Meta: kube.Meta{Name: "db"}, JSON: []byte(text)}}}
		f.site.Exec = stub.Runner(func(cmd lifecycle.Command) (string, error) {
			if cmd.Name != "ncn.volumes" {
				return f.outputs[cmd.Name], f.nodeErr
			}
			_, err := io.WriteString(cmd.Stdout, state+" /data/db\n")
			return "", err
		})
	}
}

func volumeIsOnlyInBackup(f *fixture) {
	localVolume("absent")(f)
	needsRestore(f)
	f.files.Source, f.files.Last.Paths = backup.Prefix("w1", longAgo(), "run"), []string{"data"}
	f.files.Backups = []backup.Summary{{Prefix: f.files.Source}}
}

func TestReaderListsVolumesThatOtherFilesWouldNotRestore(t *testing.T) {
	otherFiles := func(f *fixture) {
		f.facts.Source, f.facts.SourceIsChosen, f.facts.Record = NoFiles, true, f.files.Last
	}
	unreadable := func(f *fixture) { f.backups.GetErr = lifecycle.Denied }
	tests := plannerCases{
		"other files":         {nil, refused},
		"loss accepted":       {with{accepted("volume:db")}, nil},
		"its own backup":      {with{func(f *fixture) { f.facts.Source = f.files.Source }}, nil},
		"no choice":           {with{func(f *fixture) { f.facts.SourceIsChosen = false }}, nil},
		"restored":            {with{func(f *fixture) { f.files.OnNode = true }}, nil},
		"volume has data":     {with{localVolume("data")}, nil},
		"unreachable":         {with{unreachable}, nil},
		"storage node":        {with{inRole(Storage)}, nil},
		"store denies access": {with{unreadable}, lifecycle.Denied},
		"backup was removed":  {with{unreadable, func(f *fixture) { f.files.Backups = nil }}, refused},
	}

	tests.run(t, thenCheckConsent((*fixture).readUnrestoredVolumes), volumeIsOnlyInBackup, otherFiles)
}

func TestReaderKeepsANodeWithUnrestoredVolumesOutOfService(t *testing.T) {
	marked := func(stage string) func(*fixture) {
		return func(f *fixture) { f.outputs["ncn.inspect"] += "files " + stage + "\n" }
	}
	tests := plannerCases{
		"restore was interrupted":   {with{marked(files.Restoring)}, refused},
		"volume has data":           {with{marked(files.Restoring), localVolume("data")}, nil},
		"emptied after the restore": {with{marked(files.Restored)}, nil},
		"node is unreachable":       {with{failsToList}, noResponse},
		"store down":                {with{storeDown}, noResponse},
	}

	tests.run(t, thenCheckConsent((*fixture).readVolumesAwaitingRestore), volumeIsOnlyInBackup)
}

func TestReaderOpensAnOlderBackupOnlyIfDataDependOnIt(t *testing.T) {
	hasVolume := func(f *fixture) { f.volumes = []volume.Volume{{Name: "db"}} }
	lacksVolume := func(f *fixture) { f.unrestored = []volume.Volume{{Name: "db"}} }
	const opens = lifecycle.NotFound // the store is empty
	tests := plannerCases{
		"no data":           {nil, nil},
		"erased volume":     {with{hasVolume}, opens},
		"installed already": {with{hasVolume, onlyFinishes}, nil},
		"unrestored volume": {with{lacksVolume, onlyFinishes}, opens},
	}

	tests.run(t, (*fixture).readSavedPaths, func(f *fixture) { f.facts.Source = backup.Prefix("w1", longAgo(), "run") })
}
