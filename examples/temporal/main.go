// Command temporal is a Temporal worker that reboots or rebuilds worker nodes, one at a time.
// Any number of copies can share one journal. To try it, run each command in its own terminal:
//
//	go run ./cmd/lab --dir /tmp/lab --kubeadm
//	temporal server start-dev
//	go run ./examples/temporal /tmp/lab/site.yaml
//	temporal workflow start --type Roll --task-queue lifecycle --workflow-id ticket-42 \
//	    --input '{"id": "ticket-42", "activity": "Reboot", "nodes": ["worker1", "worker2"]}'
//	temporal workflow cancel --workflow-id ticket-42
//
// Anyone who can start a workflow on the task queue can erase nodes. docs/sdk/retries.md explains
// its rules. The example is a separate module, so that the library does not depend on Temporal.
package main

import (
	"flag"
	"log"
	"log/slog"
	"time"

	"go.temporal.io/sdk/client"
	"go.temporal.io/sdk/worker"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/sitefile"
)

func main() {
	address := flag.String("address", client.DefaultHostPort, "the `host:port` of the Temporal server")
	taskQueue := flag.String("task-queue", "lifecycle", "the `name` of the task queue")
	flag.Parse()
	if flag.NArg() != 1 {
		log.Fatal("usage: temporal [-address HOST:PORT] [-task-queue NAME] SITE.yaml")
	}

	if err := runWorker(*address, *taskQueue, flag.Arg(0)); err != nil {
		log.Fatal(err)
	}
}

func runWorker(address, taskQueue, siteFile string) error {
	loaded, err := sitefile.Load(siteFile)
	if err != nil {
		return err
	}
	defer loaded.Close()
	loaded.NCN.Observer = func(e lifecycle.Event) { slog.Info(e.String(), "job", e.Job) }

	c, err := client.Dial(client.Options{HostPort: address, Logger: slog.Default()})
	if err != nil {
		return err
	}
	defer c.Close()

	w := worker.New(c, taskQueue, worker.Options{
		MaxHeartbeatThrottleInterval: heartbeatInterval,
		WorkerStopTimeout:            time.Minute, // lets the current step finish
	})
	w.RegisterWorkflow(Roll)
	w.RegisterActivity(&Activities{Site: loaded.NCN})
	return w.Run(worker.InterruptCh())
}
