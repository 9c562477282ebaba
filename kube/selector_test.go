package kube_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/kube"
)

func TestSelector(t *testing.T) {
	have := map[string]string{"app": "db", "tier": "", "zone": "a"}
	labels := func(kv ...string) *kube.Selector {
		s := &kube.Selector{MatchLabels: map[string]string{}}
		for i := 0; i < len(kv); i += 2 {
			s.MatchLabels[kv[i]] = kv[i+1]
		}
		return s
	}
	expr := func(key, operator string, values ...string) *kube.Selector {
		return &kube.Selector{MatchExpressions: []kube.Requirement{{Key: key, Operator: operator, Values: values}}}
	}
	both := expr("zone", "In", "a", "b")
	both.MatchLabels = map[string]string{"app": "web"}
	two := expr("app", "In", "db")
	two.MatchExpressions = append(two.MatchExpressions,
		kube.Requirement{Key: "zone", Operator: "NotIn", Values: []string{"a"}})

	tests := map[string]struct {
		selector *kube.Selector
		want     bool
	}{
		"nil":                       {nil, false},
		"empty":                     {&kube.Selector{}, true},
		"one label":                 {labels("app", "db"), true},
		"another value":             {labels("app", "web"), false},
		"a label that is empty":     {labels("tier", ""), true},
		"a label that is not there": {labels("none", ""), false},
		"one of two":                {labels("app", "db", "zone", "b"), false},
		"two of two":                {labels("app", "db", "zone", "a"), true},
		"in":                        {expr("zone", "In", "b", "a"), true},
		"in, another":               {expr("zone", "In", "b"), false},
		"in, not there":             {expr("none", "In", ""), false},
		"in nothing":                {expr("zone", "In"), false},
		"not in":                    {expr("zone", "NotIn", "b"), true},
		"not in, but it is":         {expr("zone", "NotIn", "b", "a"), false},
		"not in, not there":         {expr("none", "NotIn", "a"), true},
		"exists":                    {expr("tier", "Exists"), true},
		"exists, not there":         {expr("none", "Exists"), false},
		"does not exist":            {expr("none", "DoesNotExist"), true},
		"does not exist, but does":  {expr("tier", "DoesNotExist"), false},
		"unknown operator":          {expr("app", "Gt", "1"), false},
		"no operator":               {expr("app", ""), false},
		"labels and expressions":    {both, false},
		"two expressions":           {two, false},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) { require.Equal(t, tt.want, tt.selector.Matches(have)) })
	}

	t.Run("no labels", func(t *testing.T) {
		require.True(t, (&kube.Selector{}).Matches(nil))
		require.True(t, expr("x", "NotIn", "y").Matches(nil))
	})
}

// An expression and its opposite never agree, and a label is the same as an expression with one
// value.
func FuzzSelector(f *testing.F) {
	f.Add("app", "db,web", "app", "db")
	f.Add("", "", "", "")
	f.Add("tier", "", "app", "x")
	f.Fuzz(func(t *testing.T, key, values, haveKey, haveValue string) {
		have := map[string]string{haveKey: haveValue}
		match := func(op string, values ...string) bool {
			return (&kube.Selector{
				MatchExpressions: []kube.Requirement{{Key: key, Operator: op, Values: values}},
			}).Matches(have)
		}
		list := strings.Split(values, ",")

		require.NotEqual(t, match("In", list...), match("NotIn", list...))
		require.NotEqual(t, match("Exists"), match("DoesNotExist"))
		if match("In", list...) {
			require.True(t, match("Exists"), "In needs the label")
		}
		require.Equal(t, match("In", list[0]),
			(&kube.Selector{MatchLabels: map[string]string{key: list[0]}}).Matches(have))
	})
}

// Any cordon has an owner, and only an annotation in our format names one of ours.
func FuzzMark(f *testing.F) {
	tests := []string{
		"", " ", "r-1 3", "root@ncn-m001 pid 7 3", "lifecycle", "lifecycle 0", "lifecycle -1", "lifecycle -0",
		"lifecycle +1", "lifecycle 007", "lifecycle 99999999999999999999", "lifecycle  0",
	}
	for _, s := range tests {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, text string) {
		api := newStubAPI()
		api.nodes[testNode].Unschedulable = true
		api.nodes[testNode].Annotations = map[string]string{cordonMarkKey: text}

		require.NoError(t, kube.Uncordon(t.Context(), api, testNode))

		node := api.getNode(testNode)
		epoch, hasOurName := strings.CutPrefix(text, "lifecycle ")
		if hasOurName && isNumber(epoch) {
			require.False(t, node.Unschedulable, "%q is our mark", text)
			return
		}
		require.True(t, node.Unschedulable, "%q is a foreign mark", text)
		require.NotEmpty(t, kube.CordonedOrUnreadyNodes([]kube.Node{node})[0].By, "every cordon has an owner")
	})
}

// isNumber reports whether s is an int64 in our format.
func isNumber(s string) bool {
	const maxInt64 = "9223372036854775807"
	isDigits := s != "" && strings.Trim(s, "0123456789") == ""
	hasLeadingZero := len(s) > 1 && s[0] == '0'
	if !isDigits || hasLeadingZero {
		return false
	}
	if len(s) == len(maxInt64) {
		return s <= maxInt64
	}
	return len(s) < len(maxInt64)
}
