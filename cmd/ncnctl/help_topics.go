package main

// helpTopics has the texts that "ncnctl help TOPIC" prints. They are valid Markdown, because
// docs/reference/cli.md is generated from them.
var helpTopics = map[string]string{
	"exit-codes": `ncnctl exits with one of these codes:

    0  Success.
    1  The job failed, or was stopped or canceled, or a check found a problem.
    2  Usage error, such as an unknown flag or a missing argument.
    3  The request was refused, and nothing was changed.
    4  The outcome is unknown, or manual intervention is needed.
    5  Another process or an open job is working on the node.
    6  Partial success: some nodes are done, but the job as a whole is not.
       "ncnctl show JOB" lists the state of each node.
    7  No node failed, but some were deferred because they could not start yet.

A dry run exits with 3, 6 or 7 if it predicts that outcome.
"ncnctl show --watch" exits with the code of the job that it watches.
`,

	"signals": `The first Ctrl-C (SIGINT) pauses the job that the command has started or
continued, even if a server is running that job. A reboot or reinstall that is
already under way will complete first, unless you cancel the job. This applies
once a node has been erased, powered off or removed from etcd; other nodes stop
before their next change. The exit code is never 0. To resume, run
"ncnctl continue JOB".

SIGHUP, which ncnctl receives when your SSH session drops, has the same effect.
So does a closed pipe, as in "ncnctl rebuild worker1 | head".

SIGTERM also pauses the job, but does not wait for reboots or reinstalls. Each
node stops between two steps, even if it is erased or powered off.

A second SIGINT or SIGTERM interrupts the running steps immediately, and ncnctl
prints the state of each node. No other process takes over the job until you
continue or cancel it.

If a server is running the job, SIGTERM and a second signal only make ncnctl
exit sooner. The server still completes any reboot or reinstall in progress.

A job is not paused if ncnctl crashes, is killed with SIGKILL, or reaches its
--timeout. If a server shares the journal, it takes over such a job. The serve,
unattended, show and cancel commands never pause a job either.

With "unattended --pod", a signal finishes a reboot, and then cancels the job.
`,

	"environment": `ncnctl reads these environment variables:

    NCNCTL_SITE     Path of the site file, unless you pass --site.
    LIFECYCLE_NODE  Name of the node on which ncnctl runs, if it differs from
                    the host name. No job powers off or erases that node.
    SSH_AUTH_SOCK   Socket of the SSH agent, if the site file uses the agent.
    NO_COLOR        Any value turns colors off.
    TERM            "dumb" turns off colors and the live progress display.

Actions and checks with "host: controller" get PATH, HOME and SSH_AUTH_SOCK,
and a KUBECONFIG for the site's cluster.

To serve files from S3, "ncnctl bootsrv" also reads AWS_ACCESS_KEY_ID,
AWS_SECRET_ACCESS_KEY, AWS_ENDPOINT_URL and AWS_REGION.
`,
}
