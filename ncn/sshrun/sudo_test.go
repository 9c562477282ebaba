package sshrun_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

func TestSudoPassword(t *testing.T) {
	// The stand-in for sudo notes each password. Its arguments are -S -p PROMPT -H.
	const asks = `until printf "$3" >&2; read -r given || exit 1; echo "$given" >>tried; [ "$given" = right ]; do :; done;`
	tests := map[string]struct{ dialog, password, tried string }{
		"right":      {asks, "right", "right\nright\nright\nright\n"},
		"wrong":      {asks, "wrong", "wrong\n"},
		"not needed": {"", "right", ""},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			s := serveProfile(t, "cd "+dir+"; sudo() { "+tt.dialog+` shift 4; "$@"; }; eval "$1"`)
			r := s.newRunner(t, func(c *sshrun.Config) {
				c.User, c.Sudo = "ops", true
				c.SudoPassword = func(context.Context, string) (lifecycle.Secret, error) {
					return lifecycle.NewSecret(tt.password), nil
				}
			})

			var commands sync.WaitGroup
			for i := range 4 {
				commands.Go(func() {
					node := s.asNode()
					node.Name = fmt.Sprint("node", i)
					out, err := r.Run(contextWithDeadline(t), node, newCommand("cat", "argument"))
					if tt.password == "wrong" {
						assert.ErrorIs(t, err, lifecycle.Unauthenticated)
						assert.NotContains(t, err.Error(), "wrong")
					} else if assert.NoError(t, err) {
						assert.Equal(t, "argument\n", string(out.Stdout))
					}
				})
			}
			commands.Wait()

			text, _ := os.ReadFile(filepath.Join(dir, "tried"))
			require.Equal(t, tt.tried, string(text))
		})
	}
}
