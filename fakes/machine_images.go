package fakes

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle/internal/fakemodel/imagename"
)

// pullImageCommand is the name of the command that pulls a container image.
const pullImageCommand = "csm.pull-image"

// PulledImages returns the sorted names of the pulled container images on the machine. An
// installation removes all images.
func (m machineInternals) PulledImages() []string {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.cluster.clock.RunDueTimers()
	return slices.Sorted(maps.Keys(m.images))
}

// FailImagePull makes pulls of that image fail.
func (c clusterInternals) FailImagePull(image string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.refusedImages[image] = true
}

// PullImage pulls an image and returns its constant ID, "sha256:…". Errors have the text of the
// container runtime.
func (m machineInternals) PullImage(image string) (id string, err error) {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	return m.pullImage(image)
}

func (m *Machine) pullImage(image string) (id string, err error) {
	name := imagename.Qualify(image)
	switch {
	case strings.ContainsAny(image, " \t\r\n\"") || strings.HasPrefix(image, "-"):
		return "", fmt.Errorf(
			"rpc error: code = Unknown desc = failed to parse image reference %q: invalid reference format", image)
	case m.cluster.refusedImages[image] || m.cluster.refusedImages[name]:
		return "", fmt.Errorf("rpc error: code = NotFound desc = failed to pull and unpack image %q: failed to "+
			"resolve reference %q: %s: not found", name, name, name)
	}

	if m.images == nil {
		m.images = map[string]bool{}
	}
	m.images[image] = true
	return imagename.ID(image), nil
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
