package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

// gateVerdict is the answer of one gate for one node.
type gateVerdict struct {
	Node    string `json:"node"`
	Gate    string `json:"gate"`
	Verdict string `json:"verdict"` // yes, no, or unknown
	Why     string `json:"why,omitempty"`
}

// askGates returns the verdicts for each node. Only a site with BSS boots nodes from the network.
func askGates(ctx context.Context, s *ncn.Site, nodes []lifecycle.Node) [][]gateVerdict {
	isBack := func(ctx context.Context, h ncn.Host, _ ...ncn.Option) error { return ncn.IsBack(ctx, h) }
	return atOnce(nodes, func(n lifecycle.Node) (all []gateVerdict) {
		ask := func(name string, gate ncn.Verb) {
			ctx, cancel := context.WithTimeout(ctx, askTimeout)
			defer cancel()
			v := gateVerdict{Node: n.Name, Gate: name, Verdict: "yes"}
			if err := gate(ctx, s.Host(n.Name)); err != nil {
				v.Verdict, v.Why = "unknown", reason(err)
				if lifecycle.KindOf(err) == lifecycle.Precondition {
					v.Verdict = "no"
				}
			}
			all = append(all, v)
		}
		ask("may go down", ncn.MayGoDown)
		if s.BSS != nil {
			ask("can return", ncn.CanReturn)
		}
		ask("is back", isBack)
		return all
	})
}

// showGates prints a row for each node, and the reasons below the table.
func (a *app) showGates(byNode [][]gateVerdict) {
	rows := [][]string{{"NODE"}}
	var reasons []string
	for i, verdicts := range byNode {
		row := []string{verdicts[0].Node}
		for _, v := range verdicts {
			if i == 0 {
				rows[0] = append(rows[0], strings.ToUpper(v.Gate))
			}
			if v.Why != "" {
				reasons = append(reasons, fmt.Sprintf("%s, %s: %s", v.Node, v.Gate, v.Why))
			}
			row = append(row, v.Verdict)
		}
		rows = append(rows, row)
	}
	if len(byNode) > 0 {
		fmt.Fprintln(a.stdout)
		table(a.stdout, rows, nil)
	}
	for _, line := range reasons {
		fmt.Fprintln(a.stdout, clean(line))
	}
}
