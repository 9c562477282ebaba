package journal

import "slices"

// PageFromOutlines answers a query with a Target, and reads as few of the target's runs as it can.
//
// Each run has an outline: a summary with only Run, Kind and Began, or with only Run if the journal
// cannot tell more without reading it. PageFromOutlines reorders the outlines. lastEpoch is the
// epoch of the target's last lease, read no earlier than the outlines. read returns the summaries
// of those runs that exist and match q. For after, see [Query.Page].
func (q Query) PageFromOutlines(
	outlines []RunSummary, after RunSummary, lastEpoch int64, read func(runs []string) ([]RunSummary, error),
) ([]RunSummary, error) {
	var runs []string
	for _, outline := range outlines {
		if outline.Kind == "" {
			runs = append(runs, outline.Run)
		}
	}
	unknown := len(runs)
	outlines = slices.DeleteFunc(outlines, func(o RunSummary) bool { return o.Kind == "" || !q.matchesKind(o.Kind) })
	slices.SortFunc(outlines, compareNewestFirst)
	for _, outline := range outlines {
		runs = append(runs, outline.Run)
	}

	// Unless a clock was wrong, the first page consists of the runs that began last.
	if isFirstPage := q.Limit > 0 && q.After == ""; isFirstPage && len(outlines) > q.Limit {
		summaries, err := read(runs[:unknown+q.Limit])
		if err != nil {
			return nil, err
		}
		isOlder := func(s RunSummary) bool { return compareNewestFirst(s, outlines[q.Limit-1]) > 0 }
		page := q.Page(summaries, after)
		isFull := len(page) == q.Limit && !slices.ContainsFunc(page, isOlder) // an outline can be stale
		if isFull && hasHighestEpochs(page, lastEpoch) {
			return page, nil
		}
	}

	summaries, err := read(runs)
	if err != nil {
		return nil, err
	}
	return q.Page(summaries, after), nil
}

// hasHighestEpochs reports whether no other run can have locked the target after any run of the
// page. Each lease has an epoch of its own, so that is certain if the epochs leave no gap.
func hasHighestEpochs(page []RunSummary, lastEpoch int64) bool {
	for _, run := range page {
		if run.ReadOnly {
			continue
		}
		if run.Epoch < lastEpoch {
			return false
		}
		lastEpoch--
	}
	return true
}
