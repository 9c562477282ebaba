package scheduler

import (
	"maps"
	"slices"

	"github.com/ncnkit/lifecycle"
)

// CheckLabels returns an Invalid error if the labels are too large for a new job. Every list of
// jobs includes them.
func CheckLabels(labels map[string]string) error {
	const maxLabels, maxBytes = 100, 4096
	if len(labels) > maxLabels {
		return lifecycle.Invalid.Errorf("the job has %d labels: use at most %d", len(labels), maxLabels)
	}
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		if size := len(key) + len(labels[key]); size > maxBytes {
			return lifecycle.Invalid.Errorf("the label %.40q has %d bytes: shorten it to %d", key, size, maxBytes)
		}
	}
	return nil
}
