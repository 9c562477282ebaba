package hostservice

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParseInhibitors(t *testing.T) {
	tests := map[string]struct {
		reply string
		want  []string
	}{
		"no logind":    {"", nil},
		"no locks":     {"a(ssssuu) 0", nil},
		"a delay":      {`a(ssssuu) 1 "shutdown" "kubelet" "" "delay" 0 7`, nil},
		"only sleep":   {`a(ssssuu) 1 "sleep" "player" "shutdown" "block" 0 7`, nil},
		"a weak block": {`a(ssssuu) 1 "shutdown" "RPM" "busy" "block-weak" 0 7`, []string{"RPM (process 7: busy)"}},
		"after a lock with quotation marks": {
			`a(ssssuu) 2 "sleep" "sh -c \"a b\"" "" "block" 0 6 "shutdown:sleep" "APT" "busy" "block" 0 7`,
			[]string{"APT (process 7: busy)"},
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) { require.Equal(t, tt.want, parseInhibitors(tt.reply)) })
	}
}
