package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/ncn"
)

func TestImageFlagTakesTheNamesThatAreShown(t *testing.T) {
	for _, name := range []string{"ncn-images/k8s:0.1.110", "ncn-images/k8s/0.1.110"} {
		t.Run("accepts "+name, func(t *testing.T) {
			var flag imageFlag
			require.NoError(t, flag.UnmarshalText([]byte(name)))
			require.Equal(t, &ncn.ImageRef{Path: "ncn-images/k8s", Version: "0.1.110"}, flag.value)
		})
	}

	for _, name := range []string{"", "k8s", "/k8s", "ncn-images/k8s/", "ncn-images/k8s:", ":1"} {
		t.Run("rejects "+name, func(t *testing.T) {
			require.Error(t, new(imageFlag).UnmarshalText([]byte(name)), name)
		})
	}
}
