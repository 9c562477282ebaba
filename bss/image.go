package bss

import (
	"net/url"
	"path"
	"regexp"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// Image is the boot image of a management node. CSM has stored images in three ways:
//
//	             Path                           Version           kernel, initrd                        metal.server
//	CSM ≤ 1.2    ncn-images/k8s (or …/ceph)     0.1.110           s3://<Path>/<Version>/{kernel,initrd} http://rgw-vip.nmn/<Path>/<Version>
//	CSM 1.3      boot-images/k8s (or …/ceph)    0.3.49            s3://<Path>/<Version>/{kernel,initrd} s3://<Path>/<Version>/rootfs
//	CSM ≥ 1.4    boot-images                    the image's UUID  s3://<Path>/<Version>/{kernel,initrd} s3://<Path>/<Version>/rootfs
//
// In the older forms, k8s is for masters and workers, and ceph for storage. If metal.server has an
// http address, its host is kept.
type Image struct {
	Path    string `json:"path"`
	Version string `json:"version"`
}

const (
	imsPath       = "boot-images"
	metalServer   = "metal.server"
	defaultServer = "http://rgw-vip.nmn"
)

var (
	imageFamilies = map[string]string{
		"ncn-images/k8s": "k8s", "ncn-images/ceph": "ceph", "boot-images/k8s": "k8s", "boot-images/ceph": "ceph",
	}
	versionPattern   = regexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9._-]{0,126}[A-Za-z0-9])?$`)
	doubleDotPattern = regexp.MustCompile(`\.\.`)
	imageIDPattern   = regexp.MustCompile(`^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$`)
	hostPortPattern  = regexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9.-]*[A-Za-z0-9])?(:[0-9]{1,5})?$`)
)

// Check returns an Invalid error unless the image has one of the forms listed at [Image]. The check
// is strict because Path and Version end up on a kernel command line.
func (i Image) Check() error {
	_, isLegacy := imageFamilies[i.Path]
	switch {
	case i.Path == imsPath && imageIDPattern.MatchString(i.Version):
	case isLegacy && versionPattern.MatchString(i.Version) && !doubleDotPattern.MatchString(i.Version):
	case i.Path == imsPath:
		return lifecycle.Invalid.Errorf(
			"the version of an image in %s is its IMS identifier, a UUID in lower case; got %q", imsPath, i.Version)
	case isLegacy:
		return lifecycle.Invalid.Errorf("%q is not an image version: expected a version such as 0.1.110", i.Version)
	default:
		return lifecycle.Invalid.Errorf(
			"%q is not an image path: must be %s, or k8s or ceph in ncn-images or boot-images",
			i.Path, imsPath)
	}
	return nil
}

// KernelURL returns the S3 address of the kernel.
func (i Image) KernelURL() string { return "s3://" + i.Path + "/" + i.Version + "/kernel" }

// InitrdURL returns the S3 address of the initial RAM disk.
func (i Image) InitrdURL() string { return "s3://" + i.Path + "/" + i.Version + "/initrd" }

// MetalServerURL returns the value of metal.server for the image. present is the current value, and
// may be empty; if it is an http address, its host is kept. In the older form, the command line of
// a running node has the same value. In the newer form, the service replaces the s3 address by a
// signed http address with the same path.
func (i Image) MetalServerURL(present string) string {
	if strings.HasPrefix(i.Path, imsPath) {
		return "s3://" + i.Path + "/" + i.Version + "/rootfs"
	}
	return metalServerOrigin(present) + "/" + i.Path + "/" + i.Version
}

// metalServerOrigin returns the scheme and host of an http(s) URL, or else the default server.
func metalServerOrigin(address string) string {
	u, err := url.Parse(address)
	if err != nil {
		return defaultServer
	}

	isHTTP := u.Scheme == "http" || u.Scheme == "https"
	if !isHTTP || u.User != nil || !hostPortPattern.MatchString(u.Host) {
		return defaultServer
	}
	return u.Scheme + "://" + u.Host
}

// SetImage sets the kernel, the initrd and the one metal.server of e for img, and keeps the rest of
// the command line. SetImage does no I/O; use it inside [Update]. An image that [Image.Check]
// refuses, or that is for another role, such as ceph for a worker, is Invalid, and e is unchanged.
func SetImage(e *Entry, role lifecycle.Role, img Image) error {
	if e == nil {
		return errNilEntry()
	}
	if err := img.Check(); err != nil {
		return lifecycle.Wrap(err, "")
	}

	want := "k8s"
	switch role {
	case lifecycle.Master, lifecycle.Worker:
	case lifecycle.Storage:
		want = "ceph"
	default:
		return lifecycle.Invalid.Errorf("there are no images for the role %q: must be master, worker or storage", role)
	}
	if family, isLegacy := imageFamilies[img.Path]; isLegacy && family != want {
		return lifecycle.Invalid.Errorf("%s is not for a %s node: use %s/%s", img.Path,
			role, path.Dir(img.Path), want)
	}

	p := ParseParams(e.Params)
	present, _ := p.Get(metalServer)
	if err := p.Set(metalServer, img.MetalServerURL(present)); err != nil {
		return lifecycle.Wrap(err, "")
	}
	e.Params = p.String()
	e.Kernel = img.KernelURL()
	e.Initrd = img.InitrdURL()
	return nil
}
