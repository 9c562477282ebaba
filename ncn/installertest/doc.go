// Package installertest tests implementations of ncn.Installer.
//
//	func TestConformance(t *testing.T) {
//		installertest.Run(t, installertest.Harness{
//			Installer: mine.New(…), Order: ncn.Order{Node: spare, Image: &image}, Other: neighbor,
//		})
//	}
//
// [Run] arms and disarms the node of the order, so use a fake server or a spare node. Run restarts
// and erases the node only through the functions of the [Harness].
package installertest
