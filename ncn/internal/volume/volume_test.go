package volume

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/stub"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/disk"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

type oneVolume struct {
	kube.API
	spec, phase string
	err         error
}

func (v oneVolume) Objects(context.Context, kube.ObjectQuery) ([]kube.Object, error) {
	if v.phase != "Available" {
		v.spec += `, "claimRef": {"namespace": "shop", "name": "db"}`
	}
	text := fmt.Appendf(nil, `{"spec": {%s}, "status": {"phase": %q}}`, v.spec, cmp.Or(v.phase, "Bound"))
	return []kube.Object{{JSON: text}}, v.err
}

func (oneVolume) Pods(context.Context, kube.PodQuery) (kube.PodList, error) {
	return kube.PodList{}, nil
}

func (oneVolume) Node(context.Context, string) (kube.Node, error) { return kube.Node{}, nil }

func affinity(key, value string) string {
	return fmt.Sprintf(`, "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [
		{"key": %q, "operator": "In", "values": [%q]}]}]}}`, key, value)
}

func local(at string) string {
	return `"local": {"path": "` + at + `"}` + affinity("kubernetes.io/hostname", "host-7")
}

func hostPath(at string) string { return `"hostPath": {"path": "` + at + `"}` }

func csi(driver, handle, key, value string) string {
	return fmt.Sprintf(`"csi": {"driver": %q, "volumeHandle": %q}`, driver, handle) + affinity(key, value)
}

var labels = map[string]string{"kubernetes.io/hostname": "host-7", "zone": "a", "rack": "12"}

// newQuery is for a node that prints the response, or is unreachable without one.
func newQuery(api oneVolume, response string) Query {
	const mounts = "mount / ext4\nmount /srv xfs\nmount /var xfs\nmount /net nfs4\nmount /ram tmpfs\n" +
		"mount /dev devtmpfs\nmount /mnt/a\\x20b xfs\nmount /srv/outer/inner xfs\n"
	q := Query{API: api, Labels: labels}
	q.Machine.Node.Name = "n1"
	if response == "" {
		return q
	}
	q.Machine.BootID = "b"
	q.Machine.Exec = stub.Runner(func(cmd lifecycle.Command) (string, error) {
		_, err := io.WriteString(cmd.Stdout, mounts+response+"\n")
		return "", err
	})
	q.Devices = []disk.Device{
		{Name: "/dev/sda", Type: "disk", Size: 1, WWN: "a", Children: []disk.Device{{Name: "/dev/sda2"}}},
		{Name: "/dev/sdb", Type: "disk", Size: 1, WWN: "b", Children: []disk.Device{
			{Name: "/dev/mapper/vg-pvc--1", Type: "lvm"},
		}},
	}
	return q
}

func TestLossOfAVolume(t *testing.T) {
	kept := []string{"wwn-b"}
	fate := Fate{
		Erased:    []string{"wwn-a"},
		Mounts:    []disk.Mount{{Target: "/srv", Disks: kept}, {Target: "/var", Disks: kept}},
		Returning: []disk.Mount{{Target: "/srv"}},
		Data:      []disk.Content{{Name: "vg/idle", Disks: kept}, {Name: "sys/old", Disks: []string{"wwn-a"}}},
		IsSaved:   func(name string) bool { return strings.Contains(name, "saved") },
	}
	const discards = `, "persistentVolumeReclaimPolicy": "Delete"`
	topolvm := func(handle string) string { return csi("topolvm.io", handle, "topology.topolvm.io/node", "n1") }
	for name, tt := range map[string]struct{ spec, phase, response, want string }{
		"on the root":              {local("/v"), "", "data /v", "the claim shop/db loses its data at /v"},
		"saved":                    {local("/saved"), "", "data /saved", ""},
		"absent":                   {local("/v"), "", "absent /v", ""},
		"bound and empty":          {local("/v") + discards, "", "empty /v", "loses"},
		"unbound and empty":        {local("/v"), "Available", "empty /v", ""},
		"unbound with data":        {local("/v"), "Available", "data /v", "unclaimed"},
		"retained":                 {local("/v"), "Released", "data /v", "deleted claim shop/db"},
		"discarded":                {local("/v") + discards, "Released", "data /v", ""},
		"in memory":                {local("/ram"), "", "data /ram", ""},
		"mount returns":            {local("/srv/v"), "", "data /srv/v", ""},
		"beside the mount":         {local("/srv2"), "", "data /srv2", "loses"},
		"mount is lost":            {local("/var/v"), "", "data /var/v", "mount /var"},
		"saved from the mount":     {local("/var/saved"), "", "data /var/saved", ""},
		"bind mount is lost":       {local("/mnt/a b"), "", "data /mnt/a b", "mount /mnt/a b"},
		"inner mount is lost":      {local("/srv/outer"), "", "data /srv/outer", "mount /srv/outer/inner"},
		"not restored":             {local("/v"), "", "data /srv/outer/inner/saved", "loses"},
		"NFS mount is lost":        {local("/net"), "", "data /net", "not mounted again"},
		"link is lost":             {local("/v"), "", "link /v\ndata /srv/v", "link /v is erased"},
		"link is saved":            {local("/saved"), "", "link /saved\ndata /srv/v", ""},
		"link to the root":         {local("/srv/v"), "", "link /srv/v\ndata /v", "data at /v"},
		"hostPath with data":       {hostPath("/v"), "", "data /v", "loses"},
		"empty hostPath":           {hostPath("/v"), "", "empty /v", ""},
		"another node's":           {hostPath("/v") + affinity("kubernetes.io/hostname", "n2"), "", "data /v", ""},
		"logs":                     {hostPath("/var/log/"), "", "data /var/log", ""},
		"socket":                   {hostPath("/v"), "", "special /v", ""},
		"hostPath on NFS":          {hostPath("/net/v"), "", "data /net/v", ""},
		"erased device":            {local("/dev/sda2"), "", "device /dev/sda2", "loses"},
		"kept device":              {local("/dev/disk/x"), "", "link /dev/disk/x\ndevice /dev/sdb", ""},
		"link to a device":         {local("/v"), "", "link /v\ndevice /dev/sdb", "link /v"},
		"loop device":              {local("/dev/loop0"), "", "device /dev/loop0", "may lose"},
		"kept logical volume":      {topolvm("pvc-1"), "", "unasked", ""},
		"recorded and kept":        {topolvm("idle"), "", "", ""},
		"recorded and erased":      {topolvm("old"), "", "", "loses"},
		"no logical volume":        {topolvm("1"), "", "unasked", "may lose"},
		"zonal disk":               {csi("ebs.csi.aws.com", "x", "zone", "a"), "", "", ""},
		"RBD":                      {csi("rook-ceph.rbd.csi.ceph.com", "x", "node", "n1"), "", "", ""},
		"NFS":                      {`"nfs": {"path": "/v"}`, "", "", ""},
		"unreachable":              {local("/v"), "", "", "loses"},
		"unreachable, kept":        {local("/srv/v"), "", "", ""},
		"unreachable, unbound":     {local("/v"), "Available", "", ""},
		"unreachable, hostPath":    {hostPath("/v"), "", "", "may have"},
		"unreachable, block":       {local("/saved") + `, "volumeMode": "Block"`, "", "", "may lose"},
		"unreachable, kept device": {local("/dev/disk/by-id/wwn-b-part1"), "", "", ""},
	} {
		found, err := Find(t.Context(), newQuery(oneVolume{spec: tt.spec, phase: tt.phase}, tt.response))
		require.NoError(t, err, name)
		var loss, remedy string
		for _, v := range found {
			loss, remedy = v.DescribeLoss(fate)
			wipe := fate
			wipe.ErasesAll = true
			lossByWipe, _ := v.DescribeLoss(wipe)
			require.True(t, lossByWipe != "" || fate.IsSaved(v.path), name)
		}
		require.Contains(t, loss, tt.want, name)
		require.Equal(t, tt.want == "", loss == "", "%s: %s", name, loss)
		require.Equal(t, tt.want == "", remedy == "", name)
	}
}

func TestAffinity(t *testing.T) {
	for text, want := range map[string][2]bool{ // with the labels, and without
		"kubernetes.io/hostname In host-7":         {true, false},
		"kubernetes.io/hostname In n1.example.com": {false, true},
		"kubernetes.io/hostname In n10":            {false, false},
		"metadata.name In n1":                      {true, true},
		"metadata.name NotIn n1":                   {false, false},
		"metadata.name In n1, pool In gone":        {true, true},
		"zone In b a, rack Gt 9, rack Lt 100":      {true, true},
		"zone In a, rack Gt 12":                    {false, true},
		"zone NotIn a":                             {false, true},
		"pool NotIn a, pool DoesNotExist":          {true, true},
		"pool Exists":                              {false, true},
	} {
		var all term
		for one := range strings.SplitSeq(text, ",") {
			f := strings.Fields(one)
			list := &all.MatchExpressions
			if f[0] == nameField {
				list = &all.MatchFields
			}
			*list = append(*list, requirement{f[0], f[1], f[2:]})
		}
		s := selector{[]term{{}, all}}
		require.Equal(t, want, [2]bool{s.matches(node{"n1", labels}), s.matches(node{name: "n1"})}, text)
	}
}

func TestMissingEvidenceIsAnError(t *testing.T) {
	_, err := Find(t.Context(), newQuery(oneVolume{err: lifecycle.Denied}, ""))
	require.ErrorIs(t, err, lifecycle.Denied)
	require.ErrorContains(t, err, "list persistentvolumes")
	for _, spec := range []string{local("/v"), `"local": 1`} {
		_, err = Find(t.Context(), newQuery(oneVolume{spec: spec}, "cut off"))
		require.ErrorIs(t, err, lifecycle.Precondition)
	}
}

func TestScriptResolvesPaths(t *testing.T) {
	if _, err := exec.LookPath("findmnt"); err != nil {
		t.Skip("findmnt is not installed")
	}
	dir, err := filepath.EvalSymlinks(t.TempDir())
	require.NoError(t, err)
	require.NoError(t, os.MkdirAll(dir+"/a b/*/.hidden", 0o700))
	require.NoError(t, os.MkdirAll(dir+"/new/lost+found", 0o700))
	require.NoError(t, os.Symlink("new/../a b", dir+"/near"))
	require.NoError(t, os.Symlink(dir+"/near", dir+"/far"))
	sh := stub.Runner(func(c lifecycle.Command) (string, error) {
		cmd := exec.CommandContext(t.Context(), "/bin/sh", "-c", c.Script)
		cmd.Stdin = strings.NewReader(strings.Join(c.Args, "\n") + "\n")
		cmd.Stdout = c.Stdout
		return "", cmd.Run()
	})
	for name, want := range map[string]location{
		dir + "/far/*":  {state: stateData, path: dir + "/a b/*", links: []string{dir + "/far", dir + "/near"}},
		dir + "/new":    {state: stateEmpty, path: dir + "/new"},
		dir + "/no/dir": {state: stateAbsent, path: dir + "/no/dir"},
		"/dev/null":     {state: stateSpecial, path: "/dev/null"},
	} {
		v := []Volume{{location: location{path: name}}}
		require.NoError(t, locate(t.Context(), machine.Machine{Exec: sh}, v))
		require.Equal(t, want, location{state: v[0].state, path: v[0].path, links: v[0].links})
		require.Contains(t, v[0].mounts, "/proc")
	}
}
