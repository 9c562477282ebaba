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

func (s *scene) lossIDs() string {
	var ids []string
	for _, loss := range s.evidence().listLosses() {
		ids = append(ids, loss.ID)
	}
	return strings.Join(ids, " ")
}

func TestReaderListsLosses(t *testing.T) {
	upToDate := func(s *scene) { s.facts.UpToDate = true }
	data := func(s *scene) { s.facts.Contents.Survey.Data = []disk.Content{{Name: "db", Path: "/srv/db"}} }
	saved := func(s *scene) { s.files.Last.Paths = []string{"srv"} }
	mounts := func(target, uuid string) func(*scene) {
		return func(s *scene) { s.facts.Contents.Mounts = []disk.Mount{{Target: target, UUID: uuid}} }
	}
	newBackup := func(s *scene) { s.facts.Source, s.facts.Backup, s.facts.Record.Paths = "new", "new", []string{"srv"} }
	olderBackup := func(paths ...string) func(*scene) {
		return func(s *scene) { s.facts.Source, s.savedPaths = "older", paths }
	}
	unrestored := func(s *scene) { s.facts.NeedsRestore = true }
	raid := func(mirror, planned int) func(*scene) {
		return func(s *scene) {
			s.facts.Contents.Survey, s.facts.Mirror = disk.Survey{Redundancy: "raid", Mirror: mirror}, planned
		}
	}
	hadMirror := func(s *scene) { s.files.Last.Mirror = 2 }
	unenforced := func(s *scene) { s.facts.InstallerErases = true }
	secondDisk := func(s *scene) { s.facts.Kept = []disk.Disk{{ID: "wwn-b"}} }
	riskyImage := func(s *scene) { s.facts.RisksOSDs = true }
	unseen := func(s *scene) { s.permit.LastSeen = longAgo() }
	noBMC := func(s *scene) { s.facts.NoBMC = true }
	knownBoard := func(s *scene) { s.files.Last.UUID = "u" }
	for _, tt := range []struct {
		name    string
		changes with
		want    string
	}{
		{"healthy", nil, ""},
		{"data", with{data}, "data:db"},
		{"data, reboot", with{data, reboots}, ""},
		{"data, installed already", with{data, finishes}, ""},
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
		{"new mirror awaits its check", with{finishes, hadMirror}, ""},
		{"new mirror is given up", with{finishes, hadMirror, accepted("mirror")}, "mirror"},
		{"no mirror to give up", with{finishes, accepted("mirror")}, ""},

		{"second disk", with{secondDisk}, ""},
		{"unprotected disk", with{secondDisk, unenforced}, "disk:wwn-b"},
		{"unprotected disk, installed already", with{secondDisk, unenforced, finishes}, ""},
		{"mount with state, installed already", with{mounts("/var", "u"), finishes}, ""},
		{"mount without a UUID, installed already", with{mounts("/srv", ""), finishes}, ""},

		{"late writes", with{saved, accepted("writes:/srv/log")}, "writes:/srv/log"},
		{"late writes outside the backup", with{accepted("writes:/srv/log")}, ""},
		{"late writes, reboot", with{saved, accepted("writes:/srv/log"), reboots}, ""},
		{"attributes", with{saved, accepted("attributes:/srv")}, "attributes:/srv"},
		{"action", with{func(s *scene) { s.facts.ActionLosses = []Loss{{ID: "a/flag"}} }}, "action:a/flag"},

		{"destroyed OSDs", with{func(s *scene) { s.facts.OSDs = &ceph.OSDs{All: []int{1}} }}, "osds"},
		{"risky image", with{riskyImage}, ""},
		{"risky image, unreachable", with{riskyImage, unreachable, granted}, "osds"},
		{"risky image, installed already", with{riskyImage, unreachable, finishes}, ""},
		{"risky image, just wiped", with{riskyImage, unreachable, erased}, ""},
		{"risky image, wiped long ago", with{riskyImage, unreachable, erased, unseen}, "osds"},

		{"worker without a BMC", with{noBMC}, ""},
		{"unknown board", with{noBMC, unreachable}, "board"},
		{"known board", with{noBMC, unreachable, knownBoard}, ""},
		{"unverified outlet", with{func(s *scene) { s.facts.Switch.Doubt = "no label" }}, "outlet"},
		{"master", with{inRole(Master)}, ""},
		{"master without a BMC", with{inRole(Master), noBMC}, "restart"},
		{"master without a BMC, reboot", with{inRole(Master), noBMC, reboots}, ""},
	} {
		require.Equal(t, tt.want, newScene(tt.changes).lossIDs(), tt.name)
	}
}

func TestLossesHaveThePartsThatShowTheirGrowth(t *testing.T) {
	s := newScene()
	s.facts.InstallerErases = true
	s.facts.System, s.facts.Kept = []disk.Disk{{ID: "wwn-a"}}, []disk.Disk{{ID: "wwn-b"}}
	s.facts.Contents.Survey.Data = []disk.Content{
		{Name: "/srv", Identity: "first", Disks: []string{"wwn-a"}},
		{Name: "/data", Identity: "second", Disks: []string{"wwn-b"}},
	}
	s.facts.OSDs = &ceph.OSDs{All: []int{1, 2}}
	s.facts.Switch.Doubt, s.facts.Node.BMC = "no label", "pdu/3"
	s.volumes = []volume.Volume{{Name: "db", UID: "uid", Claim: "shop/db"}}

	parts := map[string][]string{}
	for _, loss := range s.evidence().listLosses() {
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
func localVolume(state string) func(*scene) {
	const text = `{"spec": {"local": {"path": "/data/db"}}, "status": {"phase": "Bound"}}`
	return func(s *scene) {
		s.site.Kube = kubeWithVolumes{volumes: []kube.Object{{Meta: kube.Meta{Name: "db"}, JSON: []byte(text)}}}
		s.site.Exec = stub.Runner(func(cmd lifecycle.Command) (string, error) {
			if cmd.Name != "ncn.volumes" {
				return s.outputs[cmd.Name], s.nodeErr
			}
			_, err := io.WriteString(cmd.Stdout, state+" /data/db\n")
			return "", err
		})
	}
}

func volumeIsOnlyInBackup(s *scene) {
	localVolume("absent")(s)
	needsRestore(s)
	s.files.Source, s.files.Last.Paths = backup.Prefix("w1", longAgo(), "run"), []string{"data"}
	s.files.Backups = []backup.Summary{{Prefix: s.files.Source}}
}

func TestReaderListsVolumesThatOtherFilesWouldNotRestore(t *testing.T) {
	otherFiles := func(s *scene) {
		s.facts.Source, s.facts.SourceIsChosen, s.facts.Record = NoFiles, true, s.files.Last
	}
	unreadable := func(s *scene) { s.backups.GetErr = lifecycle.Denied }
	readerRows{
		"other files":         {nil, refused},
		"loss accepted":       {with{accepted("volume:db")}, nil},
		"its own backup":      {with{func(s *scene) { s.facts.Source = s.files.Source }}, nil},
		"no choice":           {with{func(s *scene) { s.facts.SourceIsChosen = false }}, nil},
		"restored":            {with{func(s *scene) { s.files.OnNode = true }}, nil},
		"volume has data":     {with{localVolume("data")}, nil},
		"unreachable":         {with{unreachable}, nil},
		"storage node":        {with{inRole(Storage)}, nil},
		"store denies access": {with{unreadable}, lifecycle.Denied},
		"backup was removed":  {with{unreadable, func(s *scene) { s.files.Backups = nil }}, refused},
	}.run(t, thenCheckConsent((*scene).readUnrestoredVolumes), volumeIsOnlyInBackup, otherFiles)
}

func TestReaderKeepsANodeWithUnrestoredVolumesOutOfService(t *testing.T) {
	marked := func(stage string) func(*scene) {
		return func(s *scene) { s.outputs["ncn.inspect"] += "files " + stage + "\n" }
	}
	readerRows{
		"restore was interrupted":   {with{marked(files.Restoring)}, refused},
		"volume has data":           {with{marked(files.Restoring), localVolume("data")}, nil},
		"emptied after the restore": {with{marked(files.Restored)}, nil},
		"node is unreachable":       {with{failsToList}, noResponse},
		"store down":                {with{storeDown}, noResponse},
	}.run(t, thenCheckConsent((*scene).readVolumesAwaitingRestore), volumeIsOnlyInBackup)
}

func TestReaderOpensAnOlderBackupOnlyIfDataDependOnIt(t *testing.T) {
	hasVolume := func(s *scene) { s.volumes = []volume.Volume{{Name: "db"}} }
	lacksVolume := func(s *scene) { s.unrestored = []volume.Volume{{Name: "db"}} }
	const opens = lifecycle.NotFound // the store is empty
	readerRows{
		"no data":           {nil, nil},
		"erased volume":     {with{hasVolume}, opens},
		"installed already": {with{hasVolume, finishes}, nil},
		"unrestored volume": {with{lacksVolume, finishes}, opens},
	}.run(t, (*scene).readSavedPaths, func(s *scene) { s.facts.Source = backup.Prefix("w1", longAgo(), "run") })
}
