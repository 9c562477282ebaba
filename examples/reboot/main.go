// Command reboot reboots nodes, two at a time, as a job. Killed and started again without nodes, it continues where it was;
// ncnctl shows and drives the same jobs.
//
//	go run ./reboot site.yaml ncn-w001 ncn-w002 ncn-w003
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

func main() {
	if len(os.Args) < 2 {
		log.Fatal("usage: reboot SITE.yaml [NODE…]")
	}
	ctx, stop, done := lifecycle.StopOnInterrupt(context.Background())
	err := reboot(ctx, os.Args[1], os.Args[2:], stop)
	done()
	if err != nil {
		log.Fatal(err)
	}
}

func reboot(ctx context.Context, siteFile string, nodes []string, opts ...lifecycle.Option) error {
	s, err := site.Load(siteFile)
	if err != nil {
		return err
	}
	defer s.Close()
	s.NCN.Observe = func(e lifecycle.Event) { fmt.Println(e.Target, e.Type, e.Step, e.Detail) }
	jobs := ncn.Jobs(s.NCN)
	jobs.Options = append(jobs.Options, opts...)
	if len(nodes) > 0 {
		job, err := ncn.Job(ctx, s.NCN, ncn.Reboot, nodes, rollout.Policy{Width: 2})
		if err != nil {
			return err
		}
		if _, err := jobs.Create(ctx, job); err != nil {
			return err
		}
	}
	open, err := jobs.List(ctx, func(j rollout.Status) bool { return j.State == lifecycle.Open && j.Job.Kind == "ncn.reboot" })
	for _, job := range open {
		if err == nil {
			err = jobs.Run(ctx, job.Run)
		}
	}
	return err
}
