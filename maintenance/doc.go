// Package maintenance runs maintenance sessions. A session takes hosts out of service one after the
// other, runs the caller's plug-ins on them, such as a firmware update, and returns them to
// service. A [Session] has the form of OpenStack Fenix's maintenance API, and is the spec of a job:
//
//	jobs := job.New(site.Journal, maintenance.Kind(maintenance.Config{
//		Site: site,
//		Plugins: map[string]maintenance.Plugin{
//			"esw_upgrade": maintenance.Command(script, check),
//			"reboot":      maintenance.Operation(ncn.Spec{Op: ncn.OpReboot}),
//		},
//	}))
//	err := jobs.Run(ctx, session)
//
// Before the first host come the downloads and the actions of type "pre", after the last host those
// of type "post". Actions of one type run in the alphabetical order of their plug-ins.
//
// The workflow "default" is [ncn.Maintain]: a host is drained, gets its actions, and is uncordoned
// when it is back. An action may restart its host, if the restart begins, or is scheduled with
// shutdown(8), within 30 seconds (6 times Site.SettleTime) after the action ends. The gate
// "safe-to-stop" is checked before each action. A host that works is uncordoned also when the
// session fails or is canceled. The first failure ends the session, and [job.Service.Retry] resumes
// at the step that failed.
package maintenance
