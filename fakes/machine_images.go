package fakes

import (
	"crypto/sha256"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
)

// pullImageCommand is the name of the command that pulls a container image.
const pullImageCommand = "csm.pull-image"

// PulledImages returns the sorted names of the pulled container images on the machine. An
// installation removes all images.
func (m *Machine) PulledImages() []string {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	m.c.clock.RunDueTimers()
	return slices.Sorted(maps.Keys(m.images))
}

// FailImagePull makes pulls of that image fail.
func (c *Cluster) FailImagePull(image string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.refusedImages[image] = true
}

// PullImage pulls an image and returns its constant ID, "sha256:…". Errors have the text of the
// container runtime.
func (m *Machine) PullImage(image string) (id string, err error) {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	return m.pullImage(image)
}

func (m *Machine) pullImage(image string) (id string, err error) {
	name := QualifyImage(image)
	switch {
	case strings.ContainsAny(image, " \t\r\n\"") || strings.HasPrefix(image, "-"):
		return "", fmt.Errorf(
			"rpc error: code = Unknown desc = failed to parse image reference %q: invalid reference format", image)
	case m.c.refusedImages[image] || m.c.refusedImages[name]:
		return "", fmt.Errorf("rpc error: code = NotFound desc = failed to pull and unpack image %q: failed to "+
			"resolve reference %q: %s: not found", name, name, name)
	}
	if m.images == nil {
		m.images = map[string]bool{}
	}
	m.images[image] = true
	return ImageID(image), nil
}

// ImageID returns the ID of an image, which is the same on all machines.
func ImageID(image string) string {
	return fmt.Sprintf("sha256:%x", sha256.Sum256([]byte("image "+QualifyImage(image))))
}

// QualifyImage returns an image's full name, like containerd: "docker.io/library/nginx:latest" for
// "nginx".
func QualifyImage(image string) string {
	first, rest, found := strings.Cut(image, "/")
	switch {
	case !found:
		image = "docker.io/library/" + image
	case !strings.ContainsAny(first, ".:") && first != "localhost":
		image = "docker.io/" + first + "/" + rest
	}
	if name := image[strings.LastIndexByte(image, '/')+1:]; !strings.ContainsAny(name, ":@") {
		image += ":latest"
	}
	return image
}

// crictlPull simulates `crictl pull IMAGE`.
func (m *Machine) crictlPull(args []string, stdout, stderr io.Writer) error {
	if len(args) != 1 || args[0] == "" {
		fmt.Fprintln(stderr, `FATA[0000] Image name cannot be empty`)
		return &exitError{1}
	}
	id, err := m.pullImage(args[0])
	if err != nil {
		fmt.Fprintf(stderr, "FATA[0000] pulling image: %v\n", err)
		return &exitError{1}
	}
	fmt.Fprintf(stdout, "Image is up to date for %s\n", id)
	return nil
}
