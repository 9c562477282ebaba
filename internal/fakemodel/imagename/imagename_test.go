package imagename_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/fakemodel/imagename"
)

func TestQualify(t *testing.T) {
	tests := map[string]string{
		"nginx":                               "docker.io/library/nginx:latest",
		"nginx:1.27":                          "docker.io/library/nginx:1.27",
		"sonatype/nexus3:3.38":                "docker.io/sonatype/nexus3:3.38",
		"registry.local/nexus":                "registry.local/nexus:latest",
		"localhost/nexus":                     "localhost/nexus:latest",
		"registry:5000/a/b/nexus":             "registry:5000/a/b/nexus:latest",
		"artifactory.algol60.net/n:1@sha256:": "artifactory.algol60.net/n:1@sha256:",
	}
	for image, want := range tests {
		t.Run(image, func(t *testing.T) {
			require.Equal(t, want, imagename.Qualify(image))
		})
	}
}
