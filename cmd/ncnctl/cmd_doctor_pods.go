package main

import (
	"context"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/podrun"
)

// checkShellPods returns an error if the runner's DaemonSet or its image is missing. Only doctor
// gives this advice, because a job also finds no pod while a node shuts down.
func checkShellPods(ctx context.Context, api kube.API) error {
	list, err := api.Pods(ctx, kube.PodQuery{Namespace: podrun.Namespace})
	if err != nil {
		return err
	}
	if len(list.Pods) == 0 {
		return lifecycle.NotFound.Errorf("the DaemonSet %s/%[1]s is missing or has no pods; "+
			"run `kubectl apply -f %[1]s.yaml`, or read the DaemonSet's events", podrun.Namespace)
	}

	for _, pod := range list.Pods {
		for _, c := range pod.Containers {
			if strings.Contains(c.Waiting, "Image") { // such as ErrImagePull and InvalidImageName
				return lifecycle.Precondition.Errorf("%s cannot get the image %s (%s); set another image in %s.yaml, "+
					"and apply it", pod.Node, c.Image, c.Waiting, podrun.Namespace)
			}
		}
	}
	return nil
}
