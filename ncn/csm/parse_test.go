package csm

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestParseImageURL(t *testing.T) {
	const id = "8f54f12c-5fe1-4f4e-9cb0-8102f2134aee"
	tests := map[string]ncn.ImageRef{
		"http://rgw-vip.nmn/ncn-images/k8s/0.1.109": {
			Path:    "ncn-images/k8s",
			Version: "0.1.109",
		},
		"s3://boot-images/" + id + "/rootfs":                                {Path: "boot-images", Version: id},
		"http://127.0.0.1:9000/boot-images/" + id + "/rootfs?X-Amz-Date=20": {Path: "boot-images", Version: id},
		"s3://boot-images/no-id/rootfs":                                     {Path: "boot-images/no-id"},
		"":                                                                  {},
	}

	for server, want := range tests {
		t.Run(server, func(t *testing.T) {
			require.Equal(t, want, parseImageURL(server), server)
		})
	}
}

func FuzzParseImageList(f *testing.F) {
	seeds := []string{
		"example.com/sonatype/nexus3:3.38.0-1", "a", "a:1", "#x\n\na/b", "--help", "a b", "a//b", "A/b", "a:1;reboot",
		"host:5000/a@sha256:" + strings.Repeat("0", 64),
	}

	for _, seed := range seeds {
		f.Add(seed)
	}

	f.Fuzz(func(t *testing.T, text string) {
		images, err := parseImageList(text)
		if err != nil {
			require.Empty(t, images)
			require.ErrorIs(t, err, lifecycle.Invalid)
		}
		for _, image := range images {
			require.NotContains(t, "-#", image[:1])
			require.False(t, strings.ContainsAny(image, " \t\r\n\x00;&|$`'\"\\<>()"), "%q", image)
		}
	})
}
