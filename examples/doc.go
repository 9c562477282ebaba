// Package examples holds programs that show how the library is put together: the lab, which is a
// cluster on loopback; the command line ncnctl; the site file that programs read; the server, with
// a REST API; and small programs: repair, a service that embeds two packages; upgrade, with a step
// of its own; reboot, a job.
package examples
