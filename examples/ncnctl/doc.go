// Ncnctl takes the management nodes of a cluster through maintenance. The program only assembles parts of the library, so its
// source is an example of their use.
//
//	ncnctl doctor                        check everything that the site file names: services, credentials, host keys, BMCs
//	ncnctl nodes                         role, power and state of the nodes, and the run that holds each node
//
//	ncnctl plan HOST…                    show what a rebuild would do, and which data would be lost
//	ncnctl rebuild HOST…                 back up, drain, erase, boot from the network, restore; one host after the other
//	ncnctl status [RUN]                  list the runs, or show the steps of one run
//	ncnctl explain RUN|HOST|STEP|KIND    explain the state of a run, a step or an error, and what to do next
//	ncnctl resume [RUN]                  resume one unfinished run, or all of them
//	ncnctl cancel RUN --because TEXT     cancel a run at its next safe point
//
//	ncnctl upgrade HOST…                 rebuild nodes of all roles with new images, in the order of an upgrade
//
//	ncnctl rollout plan|preview HOST…    show the order, the waves and the schedule of many rebuilds
//	ncnctl rollout run HOST…             rebuild many nodes of a role under a policy: width, canaries, waves, budget, windows
//	ncnctl rollout resume ROLLOUT        continue an unfinished rollout here, unless another process runs it; ends a pause
//
//	ncnctl jobs create reboot|rebuild|drain|upgrade HOST…   create a rollout that continues without this command
//	ncnctl jobs serve                    run all jobs that no other process runs
//	ncnctl jobs list                     list the jobs and the other rollouts
//	ncnctl jobs show|watch JOB           show the state of a job, or follow the job until it ends
//	ncnctl jobs pause|cancel JOB --because TEXT
//	ncnctl jobs unpause JOB
//	ncnctl jobs hold|unhold|skip JOB HOST… --because TEXT
//	ncnctl jobs retry|rerun|delete JOB
//
//	ncnctl crus create --starting-label GROUP …   upgrade compute nodes a few at a time
//	ncnctl crus list|get|watch|pause|unpause|delete
//	ncnctl maintenance create FILE       drain hosts, run plug-ins on them, and return them to service
//	ncnctl maintenance list|get|detail|watch|update|continue|delete
//
//	ncnctl reboot HOST...                drain, reboot and return nodes, one after the other
//	ncnctl power status|on|off|cycle HOST
//	ncnctl drain HOST --predict          show which pods would be evicted, and which would block the drain
//	ncnctl drain HOST                    cordon the node and evict its pods
//	ncnctl uncordon HOST                 return the node to service
//	ncnctl pre-rebuild | post-rebuild HOST
//	ncnctl backup | wipe | boot-parameters | restore | disarm | validate HOST
//	ncnctl backups list | verify | rehearse HOST
//	ncnctl doctor bmc | s3               find BMCs that accept logins without a password; test the S3 service
//	ncnctl check                         ask a lab whether an invariant of the library was broken
//	ncnctl completion bash|zsh|fish      print the completion script for a shell
//
// The site file describes the cluster (--site, default site.yaml; see package site). Data goes to standard output as a table,
// JSON or YAML (-o). Progress, questions and errors go to standard error. On a terminal, each host has one line of progress.
//
// # Confirmation
//
// Commands that erase, overwrite, drain or turn off a node show what will be lost, and ask for the node's name. Without a
// terminal, pass --confirm NAME for each node. A rebuild erases only the disks that were shown: if the disks have changed since,
// the rebuild is refused. A rollout asks once, for the cluster's name and the number of hosts (--confirm-cluster, --confirm-count).
// A rollout plans the disks of each host when the host's turn comes.
//
// # Draining
//
// A drain waits for disruption budgets, except in the namespaces of --delete. While the drain waits, ncnctl shows which pods are
// left, and why. After the time of --for, 15 minutes by default, the drain fails and undoes its cordon. Pods without a controller
// are refused. An administrator's cordon is always kept. Rebuild, reboot, plan and rollout have the same flags with the prefix "drain-".
//
// # Rollouts and jobs
//
// The policy of a rollout is given by flags, or by a YAML file with the same names. Hosts that are cordoned or not ready in
// Kubernetes count as unavailable, and so do the hosts in the file of --out-file. A rollout does not start a host that somebody
// took out of service. While a host waits for its turn in a rollout, other commands refuse the host: hold it first, with jobs hold. A
// rollout that begins at a later time keeps no host until then.
//
// Jobs, rollouts and sessions are the same thing: the commands of jobs accept the IDs of all of them, also of those that other
// programs, such as examples/server, created in the same journal. Commands named resume run something here until its end; those
// named unpause only end a pause. A server of jobs also continues a rollout that was stopped with Ctrl-C: pause or cancel the
// rollout to prevent that. The server removes the records of runs that ended 90 days ago; keep in the site file changes this time.
//
// # Ctrl-C
//
// The first Ctrl-C or SIGTERM stops the command at the next safe point, which is between two steps. So does a closed pipe, as in
// ncnctl rebuild … | head. A signal more than a second later interrupts the running step. In all cases the run can be resumed, and
// ncnctl prints the command for that.
//
// # Exit codes
//
//	0  done
//	1  failed, stopped or canceled; a check found damage or a broken invariant
//	2  wrong usage: unknown command or flag, missing argument
//	3  refused; nothing was changed
//	4  the outcome is unknown, or a person is needed
//	5  another process or an unfinished run has the node
//	6  partly done: some hosts or runs succeeded; the table on standard output shows which
//
// Jobs watch ends with the exit code of the rollout.
package main
