// Package installertest tests implementations of ncn.Installer.
//
//	func TestConformance(t *testing.T) {
//		installertest.Run(t, installertest.Harness{
//			Installer: mine.New(…), Order: ncn.InstallOrder{Node: spare, Image: &image}, Other: neighbor,
//		})
//	}
//
// [Run] arms and disarms the order's node, so use a fake server or a spare node. An armed node is
// reinstalled at its next network boot. Run reboots and erases the node only through the [Harness]
// functions.
package installertest
