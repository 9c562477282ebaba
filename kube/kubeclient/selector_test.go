package kubeclient_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	k8slabels "k8s.io/apimachinery/pkg/labels"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

func TestParseSelectorAgreesWithKubectl(t *testing.T) {
	tests := []string{
		"a", "!a", "a=b", " a == b ", "a!=b", "a=", "a=,c", "a in (b, c),!c", "a notin(b)", "a in ()", "x.io/a=B_1",
		"a,", ",", "!a=b", "a=b c", "a in b", "a in (b", "ain(b)", "a:b", "a=b*", "a='b'", "X.io/a", "a===b", "=b",
		"a=" + strings.Repeat("b", 63), "a=" + strings.Repeat("b", 64),
	}
	for _, text := range tests {
		t.Run(text, func(t *testing.T) {
			want, wantErr := k8slabels.Parse(text)

			got, err := kube.ParseSelector(text)

			if wantErr != nil {
				require.ErrorIs(t, err, lifecycle.Invalid)
				return
			}
			require.NoError(t, err)
			for _, set := range []k8slabels.Set{nil, {"a": "b"}, {"a": "c"}, {"a": "", "c": "d"}, {"x.io/a": "B_1"}} {
				require.Equal(t, want.Matches(set), got.Matches(set), "%s: %v", text, set)
			}
		})
	}
}
