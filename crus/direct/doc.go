// Package direct implements crus.Boot for sites without a boot orchestration service. For each node
// it performs whichever of these steps [Config] enables, in this order: set the image in the boot
// script service (package bss), run the site's command, and power-cycle the node through its BMC
// (package power).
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
// Each reboot is a journaled run that resumes after a crash, so no node is rebooted twice. A
// command runs again only if it could not reach slurmctld. This package cannot see which image a
// node is running; set Session.Image to verify that. See docs/guides/slurm.md for recipes.
package direct
