package disk

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Consent to lose a subvolume must not cover another one that has since taken its name.
func TestRecreatedSubvolumeHasAnotherIdentity(t *testing.T) {
	identity := func(id string) string {
		listing := "mounted / /dev/sda1 /@ u btrfs rw,subvol=/@\nsubvolume /dev/sda1 " + id + " @db\n"
		s := surveyOf(listing, systemDisk("sda", partition("sda1", "btrfs", "")))
		require.Len(t, s.Data, 1)
		return s.Data[0].Identity
	}

	require.NotEqual(t, identity("257"), identity("300"))
}

func TestSurveyFindsUnmountedSubvolumes(t *testing.T) {
	const part = "wwn-0xsda-part1"
	tests := map[string]struct {
		mounts     string // TARGET=ROOT
		subvolumes string
		want       string
	}{
		"Debian":                 {"/=/@rootfs", "@rootfs,@rootfs/var/lib/docker/btrfs/subvolumes/a", ""},
		"Ubuntu":                 {"/=/@ /home=/@home", "@,@home,@/.snapshots", "/home+"},
		"Fedora":                 {"/=/root /var=/var", "root,var,root/var/lib/portables,var/lib/machines", ""},
		"SUSE":                   {"/=/@/.s/1/snapshot /.snapshots=/@/.s", "@,@/.s/1/snapshot,@/.s/7/x", ""},
		"top level as the root":  {"/=/", "a,b", ""},
		"top level also mounted": {"/=/@ /mnt/pool=/", "@,@db", ""},

		"beside the root":       {"/=/@", "@,@old db,@old db/nested", part + "/@old db"},
		"beside the SUSE root":  {"/=/@/.s/1/snapshot", "@,@/.s/1/snapshot,@/db", part + "/@/db"},
		"parent of a mount":     {"/=/@ /opt=/@db/opt", "@,@db,@db/opt", part + "/@db"},
		"mounted for a moment":  {"/=/@ /run/timeshift=/", "@,@db", part + "/@db"},
		"beside /var":           {"/var=/@var", "@var,@db", part + "/@db"},
		"listing failed":        {"/=/@", "/", part},
		"listing is not needed": {"/=/", "/", ""},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			var listing strings.Builder
			for mount := range strings.FieldsSeq(tt.mounts) {
				target, root, _ := strings.Cut(mount, "=")
				fmt.Fprintf(&listing, "mounted %s /dev/sda1 %s u btrfs rw,subvol=%[2]s\n", target, root)
			}
			for i, name := range strings.Split(tt.subvolumes, ",") {
				fmt.Fprintf(&listing, "subvolume /dev/sda1 %d %s\n", 256+i, name)
			}

			s := surveyOf(listing.String(), systemDisk("sda", partition("sda1", "btrfs", "")))

			require.Equal(t, tt.want, dataNames(s))
		})
	}
}
