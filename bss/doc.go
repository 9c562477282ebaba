// Package bss reads and changes the boot configuration of nodes: kernel, initrd, kernel command
// line and cloud-init data. The configuration is stored in the boot script service, BSS
// (Cray-HPE/hms-bss or OpenCHAMI/bss, HTTP API version 1).
//
//	svc := bss.New(bss.Config{URL: "https://api-gw-service-nmn.local/apis/bss", HTTP: client, Tokens: tokens})
//
//	err := bss.DisarmDiskWipe(ctx, svc, "x3000c0s7b0n0")                  // metal.no-wipe=1, written and read back
//
//	err = bss.Update(ctx, svc, bss.Global, func(e *bss.Entry) error {
//		return bss.SetMetaData(e, "first-master-hostname", "ncn-m002")
//	})
//
//	img := bss.Image{Path: "boot-images", Version: imageID}
//	err = bss.Update(ctx, svc, "x3000c0s7b0n0", func(e *bss.Entry) error {
//		return bss.SetImage(e, lifecycle.Worker, img)
//	})
//
// The service can lose a write that it has acknowledged with 200, because its PATCH reads, merges
// and stores without a lock. [Update] therefore reads the entry back after half a second, and
// writes again if necessary.
//
// Some versions of OpenCHAMI/bss drop cloud-init data on PUT: after Put, read the entry back. Some
// reject a PATCH of an existing entry with 404 or 400, which [Update] explains in its error.
// Package bsstest shows what a service supports.
//
// A kernel command line without metal.no-wipe erases the node's disks at its next boot; see
// [IsDiskWipeArmed]. [Update] refuses to drop the parameter, but the raw writes of [API] do not.
//
// [Params] edits a kernel command line and keeps the rest unchanged, [SetMetaData] and
// [SetUserData] edit cloud-init data, [New] returns the HTTP client, and package bsstest tests
// implementations of [API].
//
// Examples: ExampleUpdate, ExampleSetImage and ExampleDisarmDiskWipe.
package bss
