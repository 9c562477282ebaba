package hostservice

import (
	"context"
	"encoding/json"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// fixedOutput is a node whose scripts all print the same text.
type fixedOutput struct {
	lifecycle.Runner
	text string
}

func (f fixedOutput) Run(_ context.Context, _ lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	_, err := io.WriteString(c.Stdout, f.text)
	return lifecycle.Result{}, err
}

func TestCheckRunning(t *testing.T) {
	tests := map[string]struct {
		listing string
		want    error
	}{
		"running":                {"unit db.service running 60\n", nil},
		"waiting for its socket": {"unit db.service idle\n", nil},
		"just restarted":         {"unit db.service running 3\n", lifecycle.Precondition},
		"waiting to restart":     {"unit db.service changing\n", lifecycle.Precondition},
		"stopped":                {"unit db.service stopped\n", lifecycle.Precondition},
		"missing":                {"", ErrNoUnit},
	}

	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			m := machine.Machine{Exec: fixedOutput{text: test.listing}}

			err := CheckRunning(t.Context(), m, []string{"db.service"}, time.Minute)

			require.ErrorIs(t, err, test.want)
		})
	}
}

// The journal and the backup's record keep a database as JSON, and its values become arguments.
func FuzzParseStatus(f *testing.F) {
	f.Add("unit postgresql.service running 9\nunit postgresql@15-main.service suspended\ndata postgres postgres\n")
	f.Add("unit --all running 1\n")
	f.Add("data \xff \xff\nowns /etc/\xff\nreplaced /db.replaced-\xff\n")
	f.Fuzz(func(t *testing.T, listing string) {
		status, _ := parseStatus(Database{Unit: "db", Dir: "/db"}, listing)

		text, err := json.Marshal(status.Database)
		require.NoError(t, err)
		var stored Database
		require.NoError(t, json.Unmarshal(text, &stored))
		require.Equal(t, status.Database, stored)
		for _, unit := range stored.Running {
			require.NotRegexp(t, `^-|[\s*?\[]`, unit)
		}
	})
}
