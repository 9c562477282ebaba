package rollout

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// IntOrPercent is a number of hosts, a percentage of the hosts, or both, in which case the smaller
// result applies. The meaning of the zero value is documented wherever the type is used. The text
// and JSON forms are "3", "25%" and "3,25%".
type IntOrPercent struct {
	Count   int // number of hosts
	Percent int // percentage of the hosts, 1 to 100
}

// HostCount returns the number of hosts that p selects out of n. Percentages are rounded down, but
// to no less than 1: a limit of 0 would stop the rollout.
func (p IntOrPercent) HostCount(n int) int {
	share := max(1, n*p.Percent/100)
	switch {
	case p.Percent == 0:
		return p.Count
	case p.Count == 0:
		return share
	}
	return min(p.Count, share)
}

// String returns the text form, which is empty for the zero value.
func (p IntOrPercent) String() string {
	var parts []string
	if p.Count != 0 {
		parts = append(parts, strconv.Itoa(p.Count))
	}
	if p.Percent != 0 {
		parts = append(parts, strconv.Itoa(p.Percent)+"%")
	}
	return strings.Join(parts, ",")
}

// MarshalText returns the text form.
func (p IntOrPercent) MarshalText() ([]byte, error) { return []byte(p.String()), nil }

// UnmarshalText parses "3", "25%", "3,25%" or "". Any other text is [lifecycle.Invalid].
func (p *IntOrPercent) UnmarshalText(text []byte) error {
	var amount IntOrPercent
	if len(text) == 0 {
		*p = amount
		return nil
	}

	for part := range strings.SplitSeq(string(text), ",") {
		field := &amount.Count
		number, isShare := strings.CutSuffix(strings.TrimSpace(part), "%")
		if isShare {
			field = &amount.Percent
		}

		n, err := strconv.ParseUint(number, 10, 31)
		isValid := err == nil && *field == 0 // each kind of number may occur only once
		if !isValid {
			return lifecycle.Invalid.Errorf("%q is not a number of nodes: use 3, 25%% or 3,25%%", text)
		}
		*field = int(n)
	}
	if err := amount.validate("the amount"); err != nil {
		return err
	}
	*p = amount
	return nil
}

func (p IntOrPercent) validate(what string) error {
	if p.Count < 0 || p.Percent < 0 || p.Percent > 100 {
		return lifecycle.Invalid.Errorf("%s is %s: the count must be 0 or more, and the percentage 0 to 100", what,
			fmt.Sprintf("%d hosts and %d percent", p.Count, p.Percent))
	}
	return nil
}
