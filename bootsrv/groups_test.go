package bootsrv_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"unsafe"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
)

type attrs = map[string]string

func TestResolveGroups(t *testing.T) {
	groups := []bootsrv.Group{
		{Name: "leaf", Groups: []string{"switch", "site"}, Attributes: attrs{"_boot_config": "ztp:leaf.sh"}},
		{Name: "switch", Attributes: attrs{"_boot_config": "ztp:switch.sh", "ntp": "switch", "mtu": "9000"}},
		{Name: "site", Attributes: attrs{"ntp": "site", "domain": "site"}},
		{Name: "test", Attributes: attrs{"_boot_config": "ztp:test.sh", "domain": ""}},
		{Name: "none"},
	}
	tests := map[string]struct {
		groups    []string
		own, want attrs
	}{
		"no groups":      {own: attrs{"a": "1"}, want: attrs{"a": "1"}},
		"nothing at all": {groups: []string{"none"}},
		"one group":      {groups: []string{"site"}, want: attrs{"ntp": "site", "domain": "site"}},
		"a group over its parents": {
			groups: []string{"leaf"},
			want:   attrs{"_boot_config": "ztp:leaf.sh", "ntp": "site", "domain": "site", "mtu": "9000"},
		},
		"the later group wins": {
			groups: []string{"site", "switch"},
			want:   attrs{"_boot_config": "ztp:switch.sh", "ntp": "switch", "domain": "site", "mtu": "9000"},
		},
		"the later group wins in reverse order": {
			groups: []string{"switch", "site"},
			want:   attrs{"_boot_config": "ztp:switch.sh", "ntp": "site", "domain": "site", "mtu": "9000"},
		},
		"inherited values override an earlier group": {
			groups: []string{"test", "leaf"},
			want:   attrs{"_boot_config": "ztp:leaf.sh", "ntp": "site", "domain": "site", "mtu": "9000"},
		},
		"the node wins": {
			groups: []string{"leaf"},
			own:    attrs{"ntp": "node"},
			want:   attrs{"_boot_config": "ztp:leaf.sh", "ntp": "node", "domain": "site", "mtu": "9000"},
		},
		"an empty value is a value": {
			groups: []string{"site", "test"},
			want:   attrs{"_boot_config": "ztp:test.sh", "ntp": "site", "domain": ""},
		},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			given := []bootsrv.Node{{Name: "n", Groups: tc.groups, Attributes: tc.own}}

			got, err := bootsrv.ResolveGroups(given, groups)

			require.NoError(t, err)
			if diff := cmp.Diff(tc.want, got[0].Attributes); diff != "" {
				t.Errorf("(-want +got)\n%s", diff)
			}
			require.Equal(t, tc.own, given[0].Attributes, "the argument must not be modified")
		})
	}
	require.Len(t, groups[0].Attributes, 1, "the groups must not be modified")
}

func TestResolveGroupsRefuses(t *testing.T) {
	chain := make([]bootsrv.Group, 33) // one more than the limit
	for i := range chain {
		chain[i].Name = fmt.Sprintf("g%d", i)
		if i > 0 {
			chain[i].Groups = []string{fmt.Sprintf("g%d", i-1)}
		}
	}
	reversed := slices.Clone(chain)
	slices.Reverse(reversed)
	wide := attrs{}
	for i := range 1001 {
		wide[fmt.Sprintf("a%d", i)] = "1"
	}
	node := func(groups ...string) []bootsrv.Node { return []bootsrv.Node{{Name: "n", Groups: groups}} }

	tests := map[string]struct {
		nodes   []bootsrv.Node
		groups  []bootsrv.Group
		wantErr string
	}{
		"no such group": {nodes: node("a"), wantErr: `n: there is no group "a"`},
		"two names in one": {
			nodes:   node("a b"),
			groups:  []bootsrv.Group{{Name: "a"}, {Name: "b"}},
			wantErr: `no group "a b"`,
		},
		"no such parent": {
			groups:  []bootsrv.Group{{Name: "a", Groups: []string{"b"}}},
			wantErr: `group a inherits from the unknown group "b"`,
		},
		"one name twice": {
			groups:  []bootsrv.Group{{Name: "a"}, {Name: "a"}},
			wantErr: "group a is defined twice",
		},
		"no name":    {groups: []bootsrv.Group{{}}, wantErr: "group name"},
		"a bad name": {groups: []bootsrv.Group{{Name: "a b"}}, wantErr: "group name"},
		"group inherits from itself": {
			groups:  []bootsrv.Group{{Name: "a", Groups: []string{"a"}}},
			wantErr: "a > a",
		},
		"cycle": {
			groups: []bootsrv.Group{
				{Name: "x", Groups: []string{"a"}}, {Name: "a", Groups: []string{"b"}},
				{Name: "b", Groups: []string{"a"}},
			},
			wantErr: "cycle: a > b > a",
		},
		"too deep":                   {groups: chain, wantErr: "more than 32 groups"},
		"too deep, in reverse order": {groups: reversed, wantErr: "more than 32 groups"},
		"invalid attribute name in a node": {
			nodes:   []bootsrv.Node{{Name: "n", Attributes: attrs{"1a": ""}}},
			wantErr: `n: attribute name "1a"`,
		},
		"invalid attribute name in a group": {
			groups:  []bootsrv.Group{{Name: "a", Attributes: attrs{"b.c": ""}}},
			wantErr: `group a: attribute name "b.c"`,
		},
		"too many": {
			nodes:   []bootsrv.Node{{Name: "n", Attributes: wide}},
			wantErr: "n: more than 1000 attributes",
		},
		"too many in a group": {
			groups:  []bootsrv.Group{{Name: "a", Attributes: wide}},
			wantErr: "group a: more than 1000 attributes",
		},
		"binary value in a group": {
			groups:  []bootsrv.Group{{Name: "a", Attributes: attrs{"b": "canary\x00"}}},
			wantErr: "group a: attribute b",
		},
		"empty attribute name": {
			groups:  []bootsrv.Group{{Name: "a", Attributes: attrs{"": "canary"}}},
			wantErr: "group a: attribute name",
		},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			_, err := bootsrv.ResolveGroups(tc.nodes, tc.groups)

			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorContains(t, err, tc.wantErr)
			require.NotContains(t, err.Error(), "canary")
		})
	}

	t.Run("the longest allowed chain", func(t *testing.T) {
		_, err := bootsrv.ResolveGroups(nil, chain[:32])
		require.NoError(t, err)
		_, err = bootsrv.ResolveGroups(nil, reversed[1:])
		require.NoError(t, err)
	})
}

// A few kilobytes of groups could expand to gigabytes of attributes.
func TestResolveGroupsIsBounded(t *testing.T) {
	wide := bootsrv.Group{Name: "wide", Attributes: attrs{}}
	for i := range 1000 {
		wide.Attributes[fmt.Sprintf("a%d", i)] = "1"
	}
	some := bootsrv.Group{Name: "some", Groups: slices.Repeat([]string{"wide"}, 50)}
	_, err := bootsrv.ResolveGroups(nil, []bootsrv.Group{wide, some})
	require.NoError(t, err)

	more := bootsrv.Group{Name: "more", Groups: slices.Repeat([]string{"wide"}, 4980)}
	_, err = bootsrv.ResolveGroups(nil, []bootsrv.Group{wide, some, more})

	require.ErrorIs(t, err, lifecycle.Invalid)
	require.ErrorContains(t, err, "group more: more than 5000000 attributes in total")
}

// Nodes of the same groups share one map.
func TestResolveGroupsSharesAttributes(t *testing.T) {
	groups := []bootsrv.Group{{Name: "a", Attributes: attrs{"x": "1"}}, {Name: "b", Attributes: attrs{"y": "2"}}}
	nodes := []bootsrv.Node{{Name: "m", Groups: []string{"a", "b"}}, {Name: "n", Groups: []string{"a", "b"}}}

	got, err := bootsrv.ResolveGroups(nodes, groups)

	require.NoError(t, err)
	same := func(a, b attrs) bool {
		return *(*unsafe.Pointer)(unsafe.Pointer(&a)) == *(*unsafe.Pointer)(unsafe.Pointer(&b))
	}
	require.True(t, same(got[0].Attributes, got[1].Attributes))
}

func FuzzInherit(f *testing.F) {
	f.Add("a<b,c a1 b2|b c3|c", "a,b x1")
	f.Add("a<a", "a")

	f.Fuzz(func(t *testing.T, groups, node string) {
		var gs []bootsrv.Group
		for text := range strings.SplitSeq(groups, "|") {
			name, parents, own := parseGroupFields(text)
			gs = append(gs, bootsrv.Group{Name: name, Groups: parents, Attributes: own})
		}
		names, _, own := parseGroupFields(node)
		nodes := []bootsrv.Node{{Name: "n", Groups: strings.Split(names, ","), Attributes: own}}

		got, err := bootsrv.ResolveGroups(nodes, gs)
		if err != nil {
			require.ErrorIs(t, err, lifecycle.Invalid)
			return
		}

		for name, value := range own {
			require.Equal(t, value, got[0].Attributes[name], "a node wins over its groups")
		}
		_, err = bootsrv.NewIndex(got)
		require.NoError(t, err)
	})
}

// parseGroupFields reads "name<parent,parent attribute…", where the last byte of an attribute is
// its value.
func parseGroupFields(text string) (name string, parents []string, own attrs) {
	words := strings.Fields(text)
	if len(words) == 0 {
		return "", nil, nil
	}
	name, list, _ := strings.Cut(words[0], "<")
	if list != "" {
		parents = strings.Split(list, ",")
	}
	own = attrs{}
	for _, w := range words[1:] {
		own[w[:len(w)-1]] = w[len(w)-1:]
	}
	return name, parents, own
}
