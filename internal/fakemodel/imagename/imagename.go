// Package imagename gives container images their full names and their IDs.
package imagename

import (
	"crypto/sha256"
	"fmt"
	"strings"
)

// Qualify returns an image's full name, like containerd: "docker.io/library/nginx:latest" for
// "nginx".
func Qualify(image string) string {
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

// ID returns the ID of an image, which is the same on all machines.
func ID(image string) string {
	return fmt.Sprintf("sha256:%x", sha256.Sum256([]byte("image "+Qualify(image))))
}
