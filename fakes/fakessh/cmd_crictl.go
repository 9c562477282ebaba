package fakessh

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/ncnkit/lifecycle/internal/fakemodel/imagename"
)

const apiServerContainer = "5d1c0a7e9b3f4"

// runCrictl simulates `crictl pull [--] IMAGE`, `crictl images`, `crictl pods --quiet` and `crictl
// --timeout 60s stopp POD`, like version 1.22 with containerd. It also finds and stops the API
// server.
func runCrictl(inv *invocation) int {
	switch {
	case len(inv.args) == 0:
		return inv.failUnsupportedArgs()
	case inv.args[0] == "pull":
		return crictlPull(inv)
	case inv.argsEqual("ps", "--quiet", "--name", "^kube-apiserver$"):
		inv.printf("%s\n", apiServerContainer)
		return 0
	case inv.argsEqual("stop", apiServerContainer):
		inv.sh.system.RestartAPIServer()
		return 0
	case inv.argsEqual("images"):
		return crictlImages(inv)
	case inv.argsEqual("pods", "--quiet"):
		for _, pod := range inv.sh.system.RunningPodIDs() {
			inv.printf("%s\n", pod)
		}
		return 0
	case len(inv.args) == 4 && inv.argsStartWith("--timeout", "60s", "stopp"):
		if !slices.Contains(inv.sh.system.RunningPodIDs(), inv.args[3]) {
			return printLogrusFatal(inv.err,
				"stopping the pod sandbox: rpc error: code = NotFound desc = an error occurred when try to find "+
					"sandbox: not found")
		}
		inv.sh.system.StopPods()
		inv.printf("Stopped sandbox %s\n", inv.args[3])
		return 0
	}
	return inv.failUnsupportedArgs()
}

func crictlPull(inv *invocation) int {
	_, rest, ok := (&invocation{args: inv.args[1:]}).parseFlags()
	if !ok || len(rest) > 1 {
		return inv.failUnsupportedArgs()
	}
	if len(rest) == 0 || rest[0] == "" {
		return printLogrusFatal(inv.err, "Image name cannot be empty")
	}

	id, err := inv.sh.system.PullImage(rest[0])
	if err != nil {
		return printLogrusFatal(inv.err, "pulling image: "+err.Error())
	}
	inv.printf("Image is up to date for %s\n", id)
	return 0
}

// printLogrusFatal writes a fatal logrus message in the format for non-terminals, and returns the
// exit status.
func printLogrusFatal(w io.Writer, message string) int {
	_, _ = fmt.Fprintf(w, "FATA[0000] %s\n", message)
	return 1
}

func crictlImages(inv *invocation) int {
	names := map[string]bool{}
	for _, image := range inv.sh.system.PulledImages() {
		names[imagename.Qualify(image)] = true
	}

	w := tabwriter.NewWriter(inv.out, 20, 1, 3, ' ', 0)
	_, _ = fmt.Fprintln(w, "IMAGE\tTAG\tIMAGE ID\tSIZE")
	for _, name := range slices.Sorted(maps.Keys(names)) {
		repository, tag := name, "<none>"
		if at := strings.LastIndexByte(name, ':'); at > strings.LastIndexByte(name, '/') {
			repository, tag = name[:at], name[at+1:]
		}
		if name, _, byDigest := strings.Cut(repository, "@"); byDigest {
			repository, tag = name, "<none>"
		}

		id := strings.TrimPrefix(imagename.ID(name), "sha256:")
		_, _ = fmt.Fprintf(w, "%s\t%s\t%.13s\t%dMB\n", repository, tag, id, 10+int(id[0]))
	}
	_ = w.Flush()
	return 0
}
