package lab_test

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/sitefile"
)

// A program for a real site runs against the lab unchanged. It only needs the lab's site file.
func ExampleStart() {
	dir, err := os.MkdirTemp("", "lab")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	ctx := context.Background()
	l, err := lab.Start(ctx, lab.Config{Dir: dir, Workers: 1, Speed: 1000})
	if err != nil {
		log.Fatal(err)
	}
	defer l.Close()

	s, err := sitefile.Load(l.SiteFile())
	if err != nil {
		log.Fatal(err)
	}
	defer s.Close()

	err = ncn.Backup(ctx, s.NCN.Host("ncn-w001"))
	fmt.Println("backup:", err)
	fmt.Println("broken invariants:", len(l.Violations()))
	// Output:
	// backup: <nil>
	// broken invariants: 0
}

// Predict what a drain will do to a node's pods, then drain the node and log the progress.
func Example_drain() {
	dir, err := os.MkdirTemp("", "lab")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	ctx := context.Background()
	l, err := lab.Start(ctx, lab.Config{Dir: dir, Workers: 3, Speed: 1000})
	if err != nil {
		log.Fatal(err)
	}
	defer l.Close()

	s, err := sitefile.Load(l.SiteFile())
	if err != nil {
		log.Fatal(err)
	}
	defer s.Close()

	host := s.NCN.Host("ncn-w001")
	spec := ncn.Spec{Drain: &ncn.DrainArgs{Timeout: lifecycle.Duration(10 * time.Minute)}}
	prediction, err := ncn.PredictDrain(ctx, host, spec)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("refused:", len(prediction.RefusedPods()), "blocked:", len(prediction.BlockedPods()))

	s.NCN.Observer = func(e lifecycle.Event) {
		if e.Type == lifecycle.EventWait {
			log.Println(e.Detail) // "pods to leave ncn-w001: 1 of 3 pods evicted, …"
		}
	}
	log.SetOutput(io.Discard) // the progress messages differ from run to run
	defer log.SetOutput(os.Stderr)

	fmt.Println("drain:", ncn.Drain(ctx, host, spec))
	fmt.Println("uncordon:", ncn.Uncordon(ctx, host))
	// Output:
	// refused: 0 blocked: 0
	// drain: <nil>
	// uncordon: <nil>
}

// The event log shows what happened in the lab. Here, the only event is the machine's first boot.
func ExampleReadEvents() {
	dir, err := os.MkdirTemp("", "lab")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	l, err := lab.Start(context.Background(), lab.Config{Dir: dir, Workers: 1})
	if err != nil {
		log.Fatal(err)
	}
	if err := l.Close(); err != nil {
		log.Fatal(err)
	}

	events, err := lab.ReadEvents(l.EventsFile())
	if err != nil {
		log.Fatal(err)
	}
	for _, e := range events {
		fmt.Println(e.Source, e.Node, e.What, e.Machine.Generation)
	}
	// Output:
	// world ncn-w001 boot 1
}
