package lifecycle_test

import (
	"fmt"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

func TestDefaultOwner(t *testing.T) {
	require.Regexp(t, fmt.Sprintf(`^.+@.+ pid %d$`, os.Getpid()), lifecycle.DefaultOwner())
}
