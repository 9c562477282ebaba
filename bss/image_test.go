package bss_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
)

const imsImageID = "18b4f77a-a03f-4bf9-b88e-862479e1082e"

func TestSetImage(t *testing.T) {
	tests := []struct {
		name           string
		params         string
		role           lifecycle.Role
		image          bss.Image
		kernel, initrd string
		want           string
	}{
		{
			name:   "legacy image keeps the server's host",
			params: "a metal.server=http://10.1.1.1:8080/ncn-images/k8s/0.1.109 b",
			role:   lifecycle.Worker,
			image:  bss.Image{Path: "ncn-images/k8s", Version: "0.1.110"},
			kernel: "s3://ncn-images/k8s/0.1.110/kernel",
			initrd: "s3://ncn-images/k8s/0.1.110/initrd",
			want:   "a metal.server=http://10.1.1.1:8080/ncn-images/k8s/0.1.110 b",
		},
		{
			name:   "legacy image gets the default server",
			params: "a",
			role:   lifecycle.Storage,
			image:  bss.Image{Path: "ncn-images/ceph", Version: "0.1.113-2.x"},
			kernel: "s3://ncn-images/ceph/0.1.113-2.x/kernel",
			initrd: "s3://ncn-images/ceph/0.1.113-2.x/initrd",
			want:   "a metal.server=http://rgw-vip.nmn/ncn-images/ceph/0.1.113-2.x",
		},
		{
			name:   "IMS image",
			params: "metal.server=http://rgw-vip.nmn/ncn-images/k8s/0.1.109 b",
			role:   lifecycle.Master,
			image:  bss.Image{Path: "boot-images", Version: imsImageID},
			kernel: "s3://boot-images/" + imsImageID + "/kernel",
			initrd: "s3://boot-images/" + imsImageID + "/initrd",
			want:   "metal.server=s3://boot-images/" + imsImageID + "/rootfs b",
		},
		{
			name:   "from IMS back to legacy",
			params: "metal.server=s3://boot-images/" + imsImageID + "/rootfs",
			role:   lifecycle.Worker,
			image:  bss.Image{Path: "ncn-images/k8s", Version: "1"},
			kernel: "s3://ncn-images/k8s/1/kernel",
			initrd: "s3://ncn-images/k8s/1/initrd",
			want:   "metal.server=http://rgw-vip.nmn/ncn-images/k8s/1",
		},
		{
			name:   "duplicate server is removed",
			params: "metal.server=http://a/x b metal.server=http://c/y",
			role:   lifecycle.Worker,
			image:  bss.Image{Path: "ncn-images/k8s", Version: "2"},
			kernel: "s3://ncn-images/k8s/2/kernel",
			initrd: "s3://ncn-images/k8s/2/initrd",
			want:   "metal.server=http://c/ncn-images/k8s/2 b",
		},
		{
			name:   "server with a password is replaced",
			params: "metal.server=http://u:p@a/x",
			role:   lifecycle.Worker,
			image:  bss.Image{Path: "ncn-images/k8s", Version: "2"},
			kernel: "s3://ncn-images/k8s/2/kernel",
			initrd: "s3://ncn-images/k8s/2/initrd",
			want:   "metal.server=http://rgw-vip.nmn/ncn-images/k8s/2",
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			e := bss.Entry{Params: tt.params}
			present, _ := bss.ParseParams(tt.params).Get("metal.server")

			require.NoError(t, bss.SetImage(&e, tt.role, tt.image))

			require.Equal(t, bss.Entry{Params: tt.want, Kernel: tt.kernel, Initrd: tt.initrd}, e)
			now, _ := bss.ParseParams(e.Params).Get("metal.server")
			require.Equal(t, tt.image.MetalServerURL(present), now)
		})
	}
}

func TestSetImageRefuses(t *testing.T) {
	tests := map[string]struct {
		role  lifecycle.Role
		image bss.Image
	}{
		"nothing":          {lifecycle.Worker, bss.Image{}},
		"no version":       {lifecycle.Worker, bss.Image{Path: "ncn-images/k8s"}},
		"a blank":          {lifecycle.Worker, bss.Image{Path: "ncn-images/k8s", Version: "1 metal.no-wipe=0"}},
		"a newline":        {lifecycle.Worker, bss.Image{Path: "ncn-images/k8s", Version: "1\n"}},
		"path traversal":   {lifecycle.Worker, bss.Image{Path: "ncn-images/k8s", Version: "1/../2"}},
		"dots":             {lifecycle.Worker, bss.Image{Path: "ncn-images/k8s", Version: "1..2"}},
		"another bucket":   {lifecycle.Worker, bss.Image{Path: "secrets/k8s", Version: "1"}},
		"no family":        {lifecycle.Worker, bss.Image{Path: "ncn-images", Version: "1"}},
		"a slash too many": {lifecycle.Worker, bss.Image{Path: "ncn-images/k8s/", Version: "1"}},
		"no UUID":          {lifecycle.Worker, bss.Image{Path: "boot-images", Version: "0.1.110"}},
		"ceph on a worker": {lifecycle.Worker, bss.Image{Path: "ncn-images/ceph", Version: "1"}},
		"k8s on storage":   {lifecycle.Storage, bss.Image{Path: "ncn-images/k8s", Version: "1"}},
		"no role":          {"", bss.Image{Path: "boot-images", Version: imsImageID}},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			e := newWorkerEntry()

			require.ErrorIs(t, bss.SetImage(&e, tt.role, tt.image), lifecycle.Invalid)
			require.Equal(t, newWorkerEntry(), e)
		})
	}
}

func TestImageOfCSM13(t *testing.T) {
	e := bss.Entry{Params: "metal.no-wipe=1"}
	image := bss.Image{Path: "boot-images/k8s", Version: "0.3.49"}

	require.ErrorIs(t, bss.SetImage(&e, lifecycle.Storage, image), lifecycle.Invalid)

	require.NoError(t, bss.SetImage(&e, lifecycle.Worker, image))
	require.Contains(t, e.Params, "metal.server=s3://boot-images/k8s/0.3.49/rootfs")
	require.Equal(t, "s3://boot-images/k8s/0.3.49/kernel", e.Kernel)
}
