// Ncnctl takes the nodes of a cluster through maintenance. The program turns flags into a request,
// hands the request to a [job.Service], and prints the status. The library makes all decisions.
//
// Each of these commands makes a job, and runs the job until it ends:
//
//	ncnctl rebuild HOST…            back up, drain, erase, boot from the network, restore
//	ncnctl reboot HOST…             drain, shut down, boot, return to service
//	ncnctl upgrade HOST…            rebuild nodes of all roles with new images, in the right order
//	ncnctl maintain HOST… --action NAME    drain, run the site's actions, return to service
//	ncnctl unattended reboot|maintain HOST…    for a timer: only where needed, never erases
//	ncnctl crus --partition NAME …         upgrade compute nodes a few at a time
//	ncnctl drain|uncordon HOST…
//	ncnctl unlock HOST…            check nodes that a job has left out, and end their locks
//	ncnctl power on|off|cycle HOST…
//	ncnctl step NAME HOST…          one part of a rebuild, such as backup, restore or disarm
//
// HOST may be a range such as ncn-w[001-003]. --all selects all nodes, or all of one --role, and -l
// selects by labels; an empty selection is an error. --if leaves out the nodes that need nothing.
// --dry-run shows what would happen. --detach only records the job, for "ncnctl serve" or
// examples/server to run. --action and --check name actions and checks of the site file, besides
// those that always apply. --set gives parameters to all the named ones.
//
// These commands work for jobs of every kind, even for those that other programs made in the
// same journal. JOB is an ID, or a host, which stands for its open job, or else its newest:
//
//	ncnctl jobs                     list the jobs, newest first
//	ncnctl show JOB [--watch]       show the state, and what to do next
//	ncnctl logs JOB [STEP]          show the times, outcomes and output of the steps
//	ncnctl continue JOB [HOST…]     continue after a stop, a crash, a pause or a failure
//	ncnctl pause JOB [HOST…]        start no further hosts, or hold these back
//	ncnctl skip JOB [HOST…]         leave hosts out
//	ncnctl cancel JOB               end the job at its next safe point
//	ncnctl serve                    run all jobs that no other process runs
//	ncnctl move NODE                move jobs, journal, known hosts and backups to another node
//
// These commands change no node:
//
//	ncnctl init csm|kubernetes|netboot|slurm    write a commented site file
//	ncnctl init-store               give the backup store of a new site its ID
//	ncnctl doctor                   check services, credentials, host keys, BMCs and nodes
//	ncnctl nodes                    list role, power, image and state of the nodes
//	ncnctl backups HOST             list, verify or unpack backups
//	ncnctl bootsrv …                serve nodes that boot
//	ncnctl version
//	ncnctl completion bash|zsh|fish
//
// The commands pause, skip and cancel need a reason, --reason TEXT. The command doctor fails if a
// check fails, also one that a dry run asks, or if a node is not back or could not return.
//
// The site file describes the cluster (--site, default site.yaml; see docs/site-file.md). Data goes
// to standard output as a table, as JSON (-o json) or as YAML (-o yaml). Progress, questions and
// errors go to standard error. An error gives one cause, the state of its node, and one "next:"
// command. Each "or:" line is an alternative to that command.
// The environment variable NO_COLOR turns colors off.
//
// # Confirmation
//
// A command that erases, overwrites, drains or turns off nodes shows what will be lost, and asks
// for the node's name. For several nodes the command asks for CLUSTER:COUNT, such as prod:12.
// Without a terminal, pass that response, or the names of all nodes, as --confirm. The job keeps
// the IDs of the disks that were shown, and refuses a node whose disks have changed since.
// "continue" asks again before it reopens a job that erases nodes. Of more than three nodes, those
// that are alike share one entry, without the IDs of their disks; --dry-run lists each disk.
//
// # Losses
//
// A node that would lose anything, such as a local volume, is refused. The refusal, --dry-run and
// the question list each loss with its ID. --accept NODE:ID=REASON accepts one loss; a command for
// one node may leave NODE out. --accept-shown REASON accepts all losses that the question shows, so
// that flag needs a terminal, and no --confirm. See docs/recovery.md.
//
// # Reinstalling without CSM
//
// With the key installer in the site file, rebuild, upgrade and rollback work without Cray
// services: see docs/reinstall.md. With installer.netboot, the command that runs a job also
// responds to the nodes that boot; "ncnctl serve" does so all the time. While nobody responds, an
// installer waits. It erases the disks under /, or those of --disk, and keeps all others. With
// installer.commands, disks are not enforced: each further disk of a node is a loss.
//
// # The node on which ncnctl runs
//
// No job turns off or erases this node. A job does its other nodes, stays open, and prints the
// command "ncnctl move NODE". The node is known by the host name, or by the environment variable
// LIFECYCLE_NODE.
//
// # Draining
//
// A drain waits for disruption budgets, except in the namespaces of --delete. After the time of
// timeouts.drain, the drain fails and undoes its cordon. Pods without a controller are refused,
// except in the namespaces of --unmanaged. A node is not drained while a pod of --must-finish runs.
// An administrator's cordon is always kept. A job of several nodes defers a node that it cannot
// drain. Other commands have these flags with the prefix "drain-".
//
// # Ctrl-C
//
// The first Ctrl-C, SIGTERM or SIGHUP pauses the job that the command has submitted or continued.
// So does a closed pipe, as in "ncnctl rebuild … | head". Intact nodes stop before their next
// change, even if a server runs the job. A node that the job has erased, turned off or removed from
// etcd is finished first, unless you cancel the job. After SIGTERM, this process stops those nodes
// too, between two steps. The exit code is not 0, even if the last node was finished.
//
// A further signal interrupts the steps of this process, and the command says in
// which state each node is. No other process takes the job over before "ncnctl continue" or "ncnctl
// cancel". If the journal does not take the pause, the command says so.
//
// The commands serve, unattended, show and cancel pause nothing. Neither does a crash or the end of
// --timeout: a server then continues with the job.
//
// # Exit codes
//
//	0  done
//	1  failed, stopped or canceled; a check found damage
//	2  wrong usage: unknown command or flag, missing argument
//	3  refused; nothing was changed
//	4  the outcome is unknown, or manual intervention is needed
//	5  another process or an open job has the node
//	6  partly done: some hosts succeeded; the table on standard output shows which
//	7  deferred: no host has failed, but some could not go now; or a dry run foresees that
//
// "show --watch" ends with the exit code of the job.
package main
