// Package bootsrvtest tests implementations of the interfaces of package bootsrv:
//
//	func TestNodes(t *testing.T) {
//		bootsrvtest.RunNodes(t, func(tb bootsrvtest.TB, nodes []bootsrv.Node) bootsrv.Nodes {
//			return mine.New(nodes)
//		})
//	}
package bootsrvtest

import "github.com/ncnkit/lifecycle"

// TB is the test that the suite reports to.
type TB = lifecycle.TB
