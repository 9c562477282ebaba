// Package bootsrvtest tests implementations of the interfaces of package bootsrv:
//
//	func TestNodes(t *testing.T) {
//		bootsrvtest.RunNodes(t, func(tb bootsrvtest.TB, nodes []bootsrv.Node) bootsrv.Nodes {
//			return mine.New(nodes)
//		})
//	}
package bootsrvtest

import (
	"context"
)

// TB is the part of testing.TB that the suite uses. Fatalf must not return.
type TB interface {
	Helper()
	Context() context.Context
	Errorf(format string, args ...any)
	Fatalf(format string, args ...any)
}
