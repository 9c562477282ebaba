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

// oneVolume is a Kubernetes API with a single PersistentVolume, which is bound by default.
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

// newQuery returns a query of a node that prints the response. With "", the node is unreachable.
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

	tests := map[string]struct {
		spec, phase string
		response    string // what the node reports about the path; "" if it is unreachable
		want        string // part of the description of the loss; "" if nothing is lost
	}{
		"on the root": {
			spec:     local("/v"),
			response: "data /v",
			want:     "the claim shop/db loses its data at /v",
		},
		"saved":             {spec: local("/saved"), response: "data /saved", want: ""},
		"absent":            {spec: local("/v"), response: "absent /v", want: ""},
		"bound and empty":   {spec: local("/v") + discards, response: "empty /v", want: "loses"},
		"unbound and empty": {spec: local("/v"), phase: "Available", response: "empty /v", want: ""},
		"unbound with data": {spec: local("/v"), phase: "Available", response: "data /v", want: "unclaimed"},
		"retained": {
			spec:     local("/v"),
			phase:    "Released",
			response: "data /v",
			want:     "deleted claim shop/db",
		},
		"discarded":            {spec: local("/v") + discards, phase: "Released", response: "data /v", want: ""},
		"in memory":            {spec: local("/ram"), response: "data /ram", want: ""},
		"mount returns":        {spec: local("/srv/v"), response: "data /srv/v", want: ""},
		"beside the mount":     {spec: local("/srv2"), response: "data /srv2", want: "loses"},
		"mount is lost":        {spec: local("/var/v"), response: "data /var/v", want: "mount /var"},
		"saved from the mount": {spec: local("/var/saved"), response: "data /var/saved", want: ""},
		"bind mount is lost":   {spec: local("/mnt/a b"), response: "data /mnt/a b", want: "mount /mnt/a b"},
		"inner mount is lost": {
			spec:     local("/srv/outer"),
			response: "data /srv/outer",
			want:     "mount /srv/outer/inner",
		},
		"not restored":       {spec: local("/v"), response: "data /srv/outer/inner/saved", want: "loses"},
		"NFS mount is lost":  {spec: local("/net"), response: "data /net", want: "not mounted again"},
		"link is lost":       {spec: local("/v"), response: "link /v\ndata /srv/v", want: "link /v is erased"},
		"link is saved":      {spec: local("/saved"), response: "link /saved\ndata /srv/v", want: ""},
		"link to the root":   {spec: local("/srv/v"), response: "link /srv/v\ndata /v", want: "data at /v"},
		"hostPath with data": {spec: hostPath("/v"), response: "data /v", want: "loses"},
		"empty hostPath":     {spec: hostPath("/v"), response: "empty /v", want: ""},
		"another node's": {
			spec:     hostPath("/v") + affinity("kubernetes.io/hostname", "n2"),
			response: "data /v",
			want:     "",
		},
		"logs":            {spec: hostPath("/var/log/"), response: "data /var/log", want: ""},
		"socket":          {spec: hostPath("/v"), response: "special /v", want: ""},
		"hostPath on NFS": {spec: hostPath("/net/v"), response: "data /net/v", want: ""},
		"erased device":   {spec: local("/dev/sda2"), response: "device /dev/sda2", want: "loses"},
		"kept device": {
			spec:     local("/dev/disk/x"),
			response: "link /dev/disk/x\ndevice /dev/sdb",
			want:     "",
		},
		"link to a device":         {spec: local("/v"), response: "link /v\ndevice /dev/sdb", want: "link /v"},
		"loop device":              {spec: local("/dev/loop0"), response: "device /dev/loop0", want: "may lose"},
		"kept logical volume":      {spec: topolvm("pvc-1"), response: "unasked", want: ""},
		"recorded and kept":        {spec: topolvm("idle"), want: ""},
		"recorded and erased":      {spec: topolvm("old"), want: "loses"},
		"no logical volume":        {spec: topolvm("1"), response: "unasked", want: "may lose"},
		"zonal disk":               {spec: csi("ebs.csi.aws.com", "x", "zone", "a"), want: ""},
		"RBD":                      {spec: csi("rook-ceph.rbd.csi.ceph.com", "x", "node", "n1"), want: ""},
		"NFS":                      {spec: `"nfs": {"path": "/v"}`, want: ""},
		"unreachable":              {spec: local("/v"), want: "loses"},
		"unreachable, kept":        {spec: local("/srv/v"), want: ""},
		"unreachable, unbound":     {spec: local("/v"), phase: "Available", want: ""},
		"unreachable, hostPath":    {spec: hostPath("/v"), want: "may have"},
		"unreachable, block":       {spec: local("/saved") + `, "volumeMode": "Block"`, want: "may lose"},
		"unreachable, kept device": {spec: local("/dev/disk/by-id/wwn-b-part1"), want: ""},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			found, err := Find(t.Context(), newQuery(oneVolume{spec: tt.spec, phase: tt.phase}, tt.response))
			require.NoError(t, err)

			var loss, remedy string
			for _, v := range found {
				loss, remedy = v.DescribeLoss(fate)

				wipe := fate
				wipe.ErasesAll = true
				lossByWipe, _ := v.DescribeLoss(wipe)
				if !fate.IsSaved(v.path) {
					require.NotEmpty(t, lossByWipe, "only a saved volume survives a full wipe")
				}
			}

			if tt.want == "" {
				require.Empty(t, loss)
				require.Empty(t, remedy)
				return
			}
			require.Contains(t, loss, tt.want)
			require.NotEmpty(t, remedy)
		})
	}
}

// The fields say whether the affinity selects the node n1 when its labels are known, and when they
// are not.
func TestAffinity(t *testing.T) {
	tests := map[string]struct{ withLabels, withoutLabels bool }{
		"kubernetes.io/hostname In host-7":         {withLabels: true},
		"kubernetes.io/hostname In n1.example.com": {withoutLabels: true},
		"kubernetes.io/hostname In n10":            {},
		"metadata.name In n1":                      {withLabels: true, withoutLabels: true},
		"metadata.name NotIn n1":                   {},
		"metadata.name In n1, pool In gone":        {withLabels: true, withoutLabels: true},
		"zone In b a, rack Gt 9, rack Lt 100":      {withLabels: true, withoutLabels: true},
		"zone In a, rack Gt 12":                    {withoutLabels: true},
		"zone NotIn a":                             {withoutLabels: true},
		"pool NotIn a, pool DoesNotExist":          {withLabels: true, withoutLabels: true},
		"pool Exists":                              {withoutLabels: true},
	}

	for text, want := range tests {
		t.Run(text, func(t *testing.T) {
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
			require.Equal(t, want.withLabels, s.matches(node{"n1", labels}))
			require.Equal(t, want.withoutLabels, s.matches(node{name: "n1"}))
		})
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

	tests := map[string]location{
		dir + "/far/*":  {state: stateData, path: dir + "/a b/*", links: []string{dir + "/far", dir + "/near"}},
		dir + "/new":    {state: stateEmpty, path: dir + "/new"},
		dir + "/no/dir": {state: stateAbsent, path: dir + "/no/dir"},
		"/dev/null":     {state: stateSpecial, path: "/dev/null"},
	}

	for name, want := range tests {
		t.Run(strings.TrimPrefix(name, dir), func(t *testing.T) {
			v := []Volume{{location: location{path: name}}}

			require.NoError(t, locate(t.Context(), machine.Machine{Exec: sh}, v))

			require.Equal(t, want, location{state: v[0].state, path: v[0].path, links: v[0].links})
			require.Contains(t, v[0].mounts, "/proc")
		})
	}
}
