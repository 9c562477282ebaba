package fakes

import (
	"context"
	"net/http"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// IMSRead is a request for an image record.
const IMSRead Op = "ims.read"

func defaultBootImages() map[string]string {
	images := map[string]string{}
	for _, version := range []string{"0.1.109", "0.1.110", "0.1.113", "0.2.99", "9.9.9"} {
		images["ncn-images/k8s/"+version], images["ncn-images/ceph/"+version] = "", ""
	}
	for _, id := range []string{
		"11111111-1111-4111-8111-111111111111", "22222222-2222-4222-8222-222222222222",
		"8f54f12c-5fe1-4f4e-9cb0-8102f2134aee", "aaaaaaaa-bbbb-4ccc-8ddd-eeeeeeeeeeee",
	} {
		images["boot-images/"+id] = "site-image-" + id[:8]
	}
	return images
}

// AddBootImage uploads an image, such as "ncn-images/k8s/0.3.0" or "boot-images/ID". name is the
// image's name in IMS. A new cluster has the versions 0.1.109, 0.1.110, 0.1.113, 0.2.99 and 9.9.9
// of k8s and ceph, and a few IDs, such as 11111111-1111-4111-8111-111111111111.
func (c *Cluster) AddBootImage(image, name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clock.RunDueTimers()
	c.bootImages[image] = name
}

// RemoveBootImage deletes an image from S3 and IMS.
func (c *Cluster) RemoveBootImage(image string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clock.RunDueTimers()
	delete(c.bootImages, image)
}

// BreakBootImage makes an image, such as "ncn-images/k8s/0.1.110", unbootable. A node that boots
// the image fetches its boot script, is installed, and then stays powered on without ever coming
// up. Running nodes are not affected. At a kubeadm site, name the image as in "debian/13".
func (c *Cluster) BreakBootImage(image string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clock.RunDueTimers()
	c.unbootable = append(c.unbootable, image)
}

// isImageUnbootable reports whether the image that an address names is unbootable.
func (c *Cluster) isImageUnbootable(url string) bool {
	return len(c.unbootable) > 0 && slices.Contains(c.unbootable, imageInURL.FindString(url))
}

// ImageName returns the name of an image in IMS.
func (c clusterInternals) ImageName(ctx context.Context, id string) (name string, err error) {
	err = c.runCallUnderLock(ctx, Call{Op: IMSRead}, func(*Call) error {
		var ok bool
		if name, ok = c.bootImages["boot-images/"+id]; !ok {
			return lifecycle.NotFound.Errorf("there is no image %s", id)
		}
		return nil
	})
	return name, err
}

var imageInURL = regexp.MustCompile(`[a-z]+-images/((k8s|ceph)/)?[^/?]+`)

// hasBootImage reports whether the image that an address names exists.
func (c *Cluster) hasBootImage(url string) bool {
	_, ok := c.bootImages[imageInURL.FindString(url)]
	return ok
}

// hasS3ServerExcept reports whether a storage node other than without holds the S3 address
// (node-images, storage-ceph, metal/lib-1.5.sh). A cluster without storage nodes has its S3
// elsewhere.
func (c *Cluster) hasS3ServerExcept(without *Machine) bool {
	for _, m := range c.storage {
		if m != without && m.runsS3LoadBalancer() {
			return true
		}
	}
	return len(c.storage) == 0
}

// S3HTTPStatus returns the status of an anonymous request from the machine to S3, or to its own
// haproxy at 127.0.0.1. 0 means no response. Only the files in ncn-images are public.
func (m machineInternals) S3HTTPStatus(url string) int {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	return m.s3HTTPStatus(url)
}

func (m *Machine) s3HTTPStatus(url string) int {
	local := url == "http://127.0.0.1/"
	isBootFile := slices.Contains([]string{"kernel", "initrd", "filesystem.squashfs"}, path.Base(url))

	switch {
	case local && m.disabled[haproxyUnit], !local && !m.cluster.hasS3ServerExcept(nil):
		return 0
	case strings.Contains(url, "/boot-images/"):
		return http.StatusForbidden
	case local, isBootFile && m.cluster.hasBootImage(url):
		return http.StatusOK
	}
	return http.StatusNotFound
}
