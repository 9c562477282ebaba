package job_test

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// Greeting is the spec of a custom job kind.
type Greeting struct {
	Hosts []string `json:"hosts"`
}

func (Greeting) JobKind() string { return "greeting" }

func ExampleDefine() {
	plan := func(_ context.Context, host string) (*lifecycle.Plan, error) {
		args, err := json.Marshal(host)
		greet := lifecycle.Step{ID: "greet", Effect: lifecycle.Idempotent, Do: func(context.Context) error {
			_, err := fmt.Println("hello,", host)
			return err
		}}
		return &lifecycle.Plan{Kind: "greeting.host", Target: host, Args: args, Steps: []lifecycle.Step{greet}}, err
	}
	planAgain := func(ctx context.Context, _ string, args, _ json.RawMessage) (*lifecycle.Plan, error) {
		var host string
		if err := json.Unmarshal(args, &host); err != nil {
			return nil, err
		}
		return plan(ctx, host)
	}
	greetings := job.Define(job.Definition[Greeting, struct{}]{
		Rollout: func(_ string, spec Greeting, _ struct{}) (*rollout.Rollout, error) {
			return &rollout.Rollout{Hosts: spec.Hosts, Plan: plan, Planner: planAgain}, nil
		},
	})

	ctx := context.Background()
	jobs := job.New(nil, greetings) // a real program passes a journal
	id, _ := jobs.Submit(ctx, Greeting{Hosts: []string{"n1", "n2"}})
	_, err := jobs.Submit(ctx, Greeting{Hosts: []string{"n2"}})
	fmt.Println(lifecycle.KindOf(err))
	err = jobs.Execute(ctx, id)
	fmt.Println(err)
	// Output:
	// conflict
	// hello, n1
	// hello, n2
	// <nil>
}

// The preview's schedule shows the effect of a policy before anything is changed.
func ExampleService_Preview() {
	site := fakes.New(fakes.Layout{Workers: 5}).Site()
	spec := ncn.Spec{
		Op: ncn.OpReboot, Hosts: []string{"ncn-w001", "ncn-w002", "ncn-w003", "ncn-w004", "ncn-w005"},
		Policy: rollout.Policy{
			MaxConcurrent: 2, Canary: 1, Waves: rollout.Waves{Soak: lifecycle.Duration(30 * time.Minute)},
			Windows:   []rollout.Window{{Location: "Europe/Zurich", Start: "22:00", End: "02:00"}},
			NotBefore: time.Date(2122, 11, 20, 18, 0, 0, 0, time.UTC),
		},
	}
	jobs := job.New(site.Journal, ncn.Kind(site))
	preview, err := jobs.Preview(context.Background(), spec, job.PerHost(2*time.Hour))
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println("refusal:", preview.Err())
	schedule := preview.Schedule
	for _, s := range schedule.Hosts {
		fmt.Println(s.Host, "wave", s.Wave, s.Start.Format("Mon 15:04"), "to", s.End.Format("Mon 15:04"))
	}
	fmt.Println("ends", schedule.End.Format("Mon 15:04"), "with at most", len(schedule.Peak.Hosts), "hosts out")
	// Output:
	// refusal: <nil>
	// ncn-w001 wave 1 Fri 21:00 to Fri 23:00
	// ncn-w002 wave 2 Fri 23:30 to Sat 01:30
	// ncn-w003 wave 2 Fri 23:30 to Sat 01:30
	// ncn-w004 wave 2 Sat 21:00 to Sat 23:00
	// ncn-w005 wave 2 Sat 21:00 to Sat 23:00
	// ends Sat 23:00 with at most 2 hosts out
}

// Serve runs the jobs of a journal, no matter which process submitted them.
func ExampleService_Serve() {
	site := fakes.New(fakes.Layout{Workers: 2, Fast: true}).Site()
	jobs := job.New(site.Journal, ncn.Kind(site))
	jobs.PollInterval = 10 * time.Millisecond // for the fakes

	ctx, stop := context.WithCancel(context.Background())
	served := make(chan error)
	go func() { served <- jobs.Serve(ctx) }()

	id, err := jobs.Submit(ctx, ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"ncn-w001", "ncn-w002"}})
	if err != nil {
		log.Fatal(err)
	}
	status, err := jobs.Wait(ctx, id)
	if err != nil {
		log.Fatal(err)
	}
	for _, host := range status.Hosts {
		fmt.Println(host.Name, host.State)
	}
	stop()
	fmt.Println("serve:", <-served)
	// Output:
	// ncn-w001 done
	// ncn-w002 done
	// serve: <nil>
}
