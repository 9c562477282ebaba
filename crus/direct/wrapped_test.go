package direct_test

import (
	"fmt"
	"reflect"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/crus/direct"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/power"
)

// wrapFields puts each transport of a struct inside a wrapper that only embeds its interface.
func wrapFields(t *testing.T, pointer any) {
	for field, value := range reflect.ValueOf(pointer).Elem().Fields() {
		if !field.IsExported() || value.Kind() != reflect.Interface {
			continue
		}
		switch f := value.Addr().Interface().(type) {
		case *crus.Groups:
			*f = struct{ crus.Groups }{*f}
		case *crus.Boot:
			*f = struct{ crus.Boot }{*f}
		case *crus.WLM:
			*f = struct{ crus.WLM }{*f}
		case *journal.Journal:
			*f = struct{ journal.Journal }{*f}
		case *bss.API:
			*f = struct{ bss.API }{*f}
		case *power.Controller:
			*f = struct{ power.Controller }{*f}
		default:
			t.Errorf("add a wrapper for the field %s", field.Name)
		}
	}
}

// traceSession returns the set of a session's calls. Their number depends on races between polls.
func traceSession(t *testing.T, boot string, prepare func(*testing.T, any)) map[string]bool {
	calls := map[string]bool{}
	synctest.Test(t, func(t *testing.T) {
		cluster, session := newTestCluster(t, 1)
		cluster.Compute().CreateBOSTemplate("cos", "all")
		cfg := newTestConfig(cluster)
		prepare(t, &cfg)
		session.Boot = map[string]crus.Boot{"BOS": cluster.BOS(), "direct": direct.New(cfg)}[boot]
		session.Journal = cluster.Journal()
		prepare(t, &session)

		var mu sync.Mutex
		cluster.OnCall(func(call fakes.Call) error {
			mu.Lock()
			defer mu.Unlock()
			calls[fmt.Sprintf("%s: %v on %s", call.By.Step, call.Op, call.Host)] = true
			return nil
		}, nil)

		require.NoError(t, crus.Run(t.Context(), session))
		require.Equal(t, 1, cluster.Compute().BootCount(cluster.Compute().Nodes()[0]))
	})
	return calls
}

func TestWrappedTransportsGetTheSameCalls(t *testing.T) {
	for _, boot := range []string{"BOS", "direct"} {
		t.Run(boot, func(t *testing.T) {
			bare := traceSession(t, boot, func(*testing.T, any) {})
			wrapped := traceSession(t, boot, wrapFields)

			require.NotEmpty(t, bare)
			require.Equal(t, bare, wrapped)
		})
	}
}
