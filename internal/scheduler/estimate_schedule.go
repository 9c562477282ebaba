package scheduler

import (
	"cmp"
	"time"

	"github.com/ncnkit/lifecycle/job/rollout"
)

// EstimateSchedule returns how long a schedule takes if each node takes perNode. It counts the
// soaks, but no wait for a window. isNarrow is true if a higher MaxConcurrent would shorten the
// schedule, provided that MaxUnavailable rises with it.
func EstimateSchedule(
	p rollout.Policy, slots []rollout.Slot, perNode time.Duration,
) (total time.Duration, isNarrow bool) {
	// Stages run one after the other. A group has more predecessors than any of its predecessors.
	type stage struct {
		wave, predecessors int
		serialGroup        string
	}
	stages, waves, nodes := map[stage]map[string]int{}, map[int]bool{}, 0
	for _, slot := range slots {
		if !IsNode(slot.Host) {
			continue
		}
		key := stage{wave: slot.Wave, predecessors: len(p.After[slot.Group])}
		if p.Serial {
			key.serialGroup = slot.Group
		}
		if stages[key] == nil {
			stages[key] = map[string]int{}
		}
		stages[key][slot.Group]++
		waves[slot.Wave] = true
		nodes++
	}

	width := max(1, p.MaxConcurrent)
	if p.MaxUnavailable != (rollout.IntOrPercent{}) {
		width = min(width, p.MaxUnavailable.HostCount(nodes))
	}
	for _, sizes := range stages {
		size, groupRounds := 0, 1
		for group, n := range sizes {
			limit, isNamed := p.MaxByGroup[group]
			if !isNamed {
				limit = p.MaxPerGroup
			}
			size += n
			groupRounds = max(groupRounds, countRounds(n, cmp.Or(limit, n)))
		}
		total += perNode * time.Duration(max(groupRounds, countRounds(size, width)))
		isNarrow = isNarrow || countRounds(size, width) > groupRounds
	}

	soaks := max(0, len(waves)-1)
	wavesGrowWithWidth := p.Canary == 0 && p.Waves.Size == rollout.IntOrPercent{}
	return total + time.Duration(soaks)*time.Duration(p.Waves.Soak), isNarrow || wavesGrowWithWidth && soaks > 0
}

func countRounds(nodes, width int) int { return (nodes + width - 1) / max(1, width) }
