package hostservice

import (
	"context"
	"io"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// searchResults prints the next of its listings for each command.
type searchResults struct {
	lifecycle.Runner
	listings []string
}

func (r *searchResults) Run(_ context.Context, _ lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	_, err := io.WriteString(c.Stdout, r.listings[0])
	r.listings = r.listings[1:]
	return lifecycle.Result{}, err
}

func TestOnlyALastingUseOfItsOwnDirectoryIsUsage(t *testing.T) {
	const wal = "7 app.service db/wal\n"
	tests := map[string]struct {
		first, second string
		want          Usage
	}{
		"the same file twice":    {wal, wal, HasFileOpen},
		"another file each time": {wal, "7 app.service db/dump\n", NoUsage},
		"another directory":      {"7 app.service db2/\n", "7 app.service db2/\n", NoUsage},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := machine.Machine{Exec: &searchResults{listings: []string{tt.first, tt.second}}}
				all := []Status{{
					Database: Database{Unit: "app.service", Dir: "/db", HasData: true},
					units:    []unitState{{state: running}}, affected: []string{"app.service"},
				}}

				require.NoError(t, ReadUsage(t.Context(), m, all))

				require.Equal(t, tt.want, all[0].Usage)
			})
		})
	}
}
