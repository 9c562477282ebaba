// Package bootsrvtest tests implementations of the interfaces of package bootsrv:
//
//	func TestNodes(t *testing.T) {
//		bootsrvtest.RunNodes(t, func(tb bootsrvtest.TB, nodes []bootsrv.Node) bootsrv.Nodes {
//			return mine.New(nodes)
//		})
//	}
package bootsrvtest

import (
	"github.com/ncnkit/lifecycle/internal/conformance"
)

// TB is the part of testing.TB that the suite uses: Helper, Context, Errorf and Fatalf.
type TB = conformance.TB
