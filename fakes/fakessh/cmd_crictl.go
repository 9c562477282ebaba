package fakessh

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/fakemodel/imagename"
)

const apiServerContainer = "5d1c0a7e9b3f4"

// runCrictl simulates `crictl pull [--] IMAGE`, `crictl images`, `crictl pods --quiet` and `crictl
// --timeout 60s stopp POD`, like version 1.22 with containerd. It also finds and stops the API
// server.
func runCrictl(c *invocation) int {
	switch {
	case len(c.args) == 0:
		return c.failUnsupportedArgs()
	case c.args[0] == "pull":
		return crictlPull(c)
	case c.argsEqual("ps", "--quiet", "--name", "^kube-apiserver$"):
		c.printf("%s\n", apiServerContainer)
		return 0
	case c.argsEqual("stop", apiServerContainer):
		c.sh.system.RestartAPIServer()
		return 0
	case c.argsEqual("images"):
		return crictlImages(c)
	case c.argsEqual("pods", "--quiet"):
		for _, pod := range c.sh.system.RunningPodIDs() {
			c.printf("%s\n", pod)
		}
		return 0
	case len(c.args) == 4 && c.argsStartWith("--timeout", "60s", "stopp"):
		if !slices.Contains(c.sh.system.RunningPodIDs(), c.args[3]) {
			return printLogrusFatal(c.err,
				"stopping the pod sandbox: rpc error: code = NotFound desc = an error occurred when try to find "+
					"sandbox: not found")
		}
		c.sh.system.StopPods()
		c.printf("Stopped sandbox %s\n", c.args[3])
		return 0
	}
	return c.failUnsupportedArgs()
}

func crictlPull(c *invocation) int {
	_, rest, ok := (&invocation{args: c.args[1:]}).parseFlags()
	if !ok || len(rest) > 1 {
		return c.failUnsupportedArgs()
	}
	if len(rest) == 0 || rest[0] == "" {
		return printLogrusFatal(c.err, "Image name cannot be empty")
	}
	id, err := c.sh.system.PullImage(rest[0])
	if err != nil {
		return printLogrusFatal(c.err, "pulling image: "+err.Error())
	}
	c.printf("Image is up to date for %s\n", id)
	return 0
}

// printLogrusFatal writes a fatal logrus message in the format for non-terminals, and returns the
// exit status.
func printLogrusFatal(w io.Writer, message string) int {
	_, _ = fmt.Fprintf(w, "FATA[0000] %s\n", message)
	return 1
}

func crictlImages(c *invocation) int {
	names := map[string]bool{}
	for _, image := range fakeaccess.MachineOf(c.sh.m).PulledImages() {
		names[imagename.Qualify(image)] = true
	}
	w := tabwriter.NewWriter(c.out, 20, 1, 3, ' ', 0)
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
