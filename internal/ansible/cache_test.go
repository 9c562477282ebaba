package ansible_test

import (
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/ansible"
	"github.com/ncnkit/lifecycle/internal/jobscope"
)

func TestOnlyAJobKeepsAnOldAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c ansible.Cache[int]
		reads := 0
		get := func(ctx context.Context) int {
			answer, err := c.Get(ctx, func(context.Context) (int, error) { reads++; return reads, nil })
			require.NoError(t, err)
			return answer
		}
		job := jobscope.New(t.Context())

		require.Equal(t, 1, get(t.Context()))
		require.Equal(t, 1, get(job), "a command and its job share a read")

		time.Sleep(time.Minute)

		require.Equal(t, 2, get(jobscope.New(t.Context())), "the next job")
		require.Equal(t, 2, get(t.Context()))
		require.Equal(t, 1, get(job))
	})
}

func TestFailedReadIsRepeated(t *testing.T) {
	var c ansible.Cache[int]
	job := jobscope.New(t.Context())
	_, err := c.Get(job, func(context.Context) (int, error) { return 0, io.EOF })
	require.ErrorIs(t, err, io.EOF)

	answer, err := c.Get(job, func(context.Context) (int, error) { return 7, nil })

	require.NoError(t, err)
	require.Equal(t, 7, answer)
}
