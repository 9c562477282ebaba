package job

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

func TestJobWithoutAnOwnerIsNeverRunning(t *testing.T) {
	handedOver := Status{State: lifecycle.StateOpen, Hosts: []HostStatus{{State: HostRunning}}}

	handedOver.setActivity(handedOver.describeActivity())

	require.Equal(t, "waiting", handedOver.Activity)
	require.Equal(t, "unfinished", handedOver.Hosts[0].DisplayState)
}

func TestWaitThatRepeatsACancellationIsNotNotable(t *testing.T) {
	require.Empty(t, Status{Canceled: "by bob", WaitReason: "canceled by bob"}.NotableWait())
}
