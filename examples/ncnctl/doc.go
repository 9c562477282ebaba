// Ncnctl takes cluster nodes through maintenance. The program turns flags into a request,
// hands the request to a [job.Service], and prints the status. The library makes all decisions.
//
// Each of these commands creates a job and runs it to completion:
//
//	ncnctl rebuild NODE…            back up, drain, erase, boot from the network, restore
//	ncnctl reboot NODE…             drain, shut down, boot, return to service
//	ncnctl upgrade NODE…            rebuild nodes of all roles with new images, in the right order
//	ncnctl maintain NODE… --action NAME    drain, run the site's actions, return to service
//	ncnctl unattended reboot|maintain NODE…    for a timer: only where needed, never erases
//	ncnctl crus --partition NAME …         upgrade compute nodes a few at a time
//	ncnctl drain|uncordon NODE…
//	ncnctl unlock NODE…            verify nodes that a job left out of service, and unlock them
//	ncnctl power on|off|cycle|status NODE…
//	ncnctl step NAME NODE…          one part of a rebuild, such as backup, restore or disarm
//
// NODE may be a range such as ncn-w[001-003]. --all selects all nodes, or all of one --role, and -l
// selects by labels; an empty selection is an error. --if leaves out the nodes that need nothing.
// --dry-run summarizes what would happen, and with --verbose also lists the steps and checks.
// --detach only records the job, for "ncnctl serve" or examples/server to run. --action and --check
// name actions and checks of the site file, besides those that always apply. --set gives parameters
// to all the named ones.
//
// These commands work for jobs of every kind, including those that other programs created in the
// same journal. JOB is a job ID or a node name. A generated ID can be shortened to its random part,
// or to a unique prefix of at least 8 characters. A node name selects the node's open job, else a
// failed job that has left it out of service, else its newest job:
//
//	ncnctl jobs                     list the jobs, newest first
//	ncnctl show JOB [--watch]       show the state, and what to do next
//	ncnctl logs JOB [STEP] [-f]     show the times, outcomes and output of the steps
//	ncnctl continue JOB [NODE…]     continue after a stop, a crash, a pause or a failure
//	ncnctl pause JOB [NODE…]        start no more nodes, or hold only these
//	ncnctl skip JOB [NODE…]         leave nodes out
//	ncnctl cancel JOB               end the job at its next safe point
//	ncnctl serve                    run all jobs that no other process runs
//	ncnctl move NODE                move jobs, journal, known hosts and backups to another node
//
// These commands change no node:
//
//	ncnctl init csm|kubernetes|netboot|slurm    write a commented site file
//	ncnctl init-store               initialize the backup store of a new site
//	ncnctl doctor                   check services, credentials, host keys, BMCs and nodes
//	ncnctl nodes                    list role, power, image and state of the nodes
//	ncnctl backups NODE             list, verify or unpack backups
//	ncnctl bootsrv …                serve booting nodes
//	ncnctl help [COMMAND]
//	ncnctl version
//	ncnctl completion bash|zsh|fish
//
// "resume" is another name for continue, and "status" for show or, without an argument, for nodes.
//
// The pause, skip and cancel commands require --reason TEXT. The doctor command fails if any check
// fails, including the checks of a dry run, or if a node is unhealthy or could not return.
//
// The site file describes the cluster; see docs/reference/site-file.md. It is the file that --site
// or else NCNCTL_SITE names. The default is ./site.yaml if that exists, and otherwise
// /etc/ncnctl/site.yaml.
//
// # Output
//
// Data goes to standard output as a table (-o wide adds columns), as JSON (-o json) or as YAML (-o
// yaml). Progress, prompts and errors go to standard error. The environment variable NO_COLOR turns
// colors off.
//
// On a terminal, progress is a checklist of phases, or of nodes if the job has several. In a pipe,
// it is a log of the phases that take a second or more, and of the waits that last 10 seconds.
// --verbose logs every step and wait, and --quiet only warnings, failures and long waits.
//
// An error gives the cause, the state of its node, and the recommended commands. A heading that
// starts with "Or" introduces an alternative to them. See docs/troubleshooting.md.
//
// # Confirmation
//
// A command that erases, overwrites, drains or turns off nodes shows what will be lost, and prompts
// for the node's name. For several nodes it prompts for CLUSTER:COUNT, such as prod:12. Without a
// terminal, pass that response, or the names of all nodes, as --confirm. The job records the IDs of
// the disks that were shown, and refuses a node whose disks have changed since. "continue" prompts
// again before it reopens a job that erases nodes. With more than three nodes, similar nodes share
// one entry without disk IDs; --dry-run lists each disk.
//
// # Losses
//
// A node that would lose anything, such as a local volume, is refused. The refusal, --dry-run and
// the confirmation prompt list each loss with its ID. --accept NODE:ID=REASON accepts one loss;
// NODE is optional in a command for one node. --accept-shown REASON accepts all losses that the
// prompt shows, so it needs a terminal and cannot be combined with --confirm. See
// docs/reference/data-preservation.md.
//
// # Reinstalling without CSM
//
// If the site file has the installer key, rebuild, upgrade and rollback work without Cray services;
// see docs/guides/reinstall.md. With installer.netboot, the command that runs a job also serves
// booting nodes; "ncnctl serve" does so all the time. An installer waits while no process is
// serving. It erases the disks under /, or those named by --disk, and keeps all others. With
// installer.commands, disks are not enforced, so each additional disk of a node counts as a loss.
//
// # The node on which ncnctl runs
//
// No job turns off or erases this node. A job finishes its other nodes, stays open, and prints the
// command "ncnctl move NODE". The local node is identified by its host name, or by the environment
// variable LIFECYCLE_NODE.
//
// # Draining
//
// A drain respects PodDisruptionBudgets, except in the namespaces named by --delete. After
// timeouts.drain, the drain fails and undoes its cordon. Pods without a controller block the drain,
// except in the namespaces named by --unmanaged. A node is not drained while a pod that matches
// --must-finish is running. An administrator's cordon is always kept. A job with several nodes
// defers a node that it cannot drain. Other commands have these flags with the prefix "drain-".
//
// # Ctrl-C
//
// The first Ctrl-C, SIGTERM or SIGHUP pauses the job that the command has submitted or continued.
// So does a closed pipe, as in "ncnctl rebuild … | head". Intact nodes stop before their next
// change, even if a server runs the job. A node that the job has erased, turned off or removed from
// etcd is finished first, unless you cancel the job. After SIGTERM, this process stops those nodes
// too, between two steps. The exit code is not 0, even if the last node was finished.
//
// A second signal interrupts the steps that this process is running, and the command prints the
// state of each node. No other process takes the job over until "ncnctl continue" or "ncnctl
// cancel". The command reports an error if it cannot record the pause in the journal.
//
// The serve, unattended, show and cancel commands never pause a job. Neither does a crash or an
// expired --timeout: a server then continues the job.
//
// # Exit codes
//
//	0  done
//	1  failed, stopped or canceled; a check found damage
//	2  wrong usage: unknown command or flag, missing argument
//	3  refused; nothing was changed
//	4  the outcome is unknown, or manual intervention is needed
//	5  another process or an open job has the node
//	6  partly done: some nodes succeeded; the table on standard output shows which
//	7  deferred: no node failed, but some could not start yet; or a dry run predicts that
//
// "show --watch" exits with the job's exit code.
package main
