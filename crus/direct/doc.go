// Package direct implements crus.Boot for sites that have no boot orchestration service. For each
// node it does what [Config] has, in this order: it writes the image into the boot script service
// (package bss), runs the site's command, and turns the node off and on through its BMC (package
// power).
//
//	shell := direct.Shell{Runner: slurm.Local{}}
//	boot := direct.New(direct.Config{
//		Script: `scontrol reboot "$NODE"`, Shell: shell, WLM: slurm.New(…), Journal: journal,
//	})
//
//	boot := direct.New(direct.Config{
//		BSS: bss.New(…), Power: redfish.New(…), BMC: addressOf, WLM: slurm.New(…), Journal: journal,
//		Images: map[string]direct.Image{"cos-2.5": {Kernel: "http://images/kernel", Initrd: "http://images/initrd", Params: "quiet"}},
//	})
//
// Each reboot is a run in the journal. After a crash it is continued: no command runs twice, and no
// node is turned off twice. Package direct does not see which image a node runs; set Session.Image
// for that. docs/slurm.md has recipes.
package direct
