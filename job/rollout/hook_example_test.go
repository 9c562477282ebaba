package rollout_test

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// Before silences alarms before the first host, and After enables them again after the last.
func ExampleRollout_around() {
	plan := func(target, what string) (*lifecycle.Plan, error) {
		args, err := json.Marshal([2]string{target, what})
		return &lifecycle.Plan{ID: "x", Kind: "example", Target: target, Args: args, Steps: []lifecycle.Step{{
			ID: what, Effect: lifecycle.Idempotent, Do: func(context.Context) error { fmt.Println(what, target); return nil },
		}}}, err
	}
	r := rollout.Rollout{
		ID: "r7", Hosts: []string{"ncn-w001", "ncn-w002"},
		Before: func(context.Context) (*lifecycle.Plan, error) { return plan("alarms", "silence") },
		Plan:   func(_ context.Context, host string) (*lifecycle.Plan, error) { return plan(host, "rebuild") },
		After:  func(context.Context) (*lifecycle.Plan, error) { return plan("alarms", "hear") },
		Planner: func(_ context.Context, _ string, args, _ json.RawMessage) (*lifecycle.Plan, error) {
			var was [2]string
			if err := json.Unmarshal(args, &was); err != nil {
				return nil, err
			}
			return plan(was[0], was[1])
		},
	}
	j := journal.NewMemory()
	if err := r.Run(context.Background(), lifecycle.WithJournal(j)); err != nil {
		fmt.Println(err)
	}
	runs, _ := j.Find(context.Background(), lifecycle.Query{})
	var ids []string
	for _, h := range slices.Backward(runs) {
		ids = append(ids, h.Run)
	}
	fmt.Println(ids)
	// Output:
	// silence alarms
	// rebuild ncn-w001
	// rebuild ncn-w002
	// hear alarms
	// [r7 r7-before-all r7-ncn-w001 r7-ncn-w002 r7-after-all]
}
