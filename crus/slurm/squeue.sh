# Prints nodes, state and ID of each job that holds one of the nodes on standard input. A variable such as SQUEUE_USERS would hide jobs.
unset SQUEUE_ACCOUNT SQUEUE_LICENSES SQUEUE_NAMES SQUEUE_PARTITION SQUEUE_QOS SQUEUE_USERS
IFS= read -r nodes
squeue --all --noheader --states=RUNNING,SUSPENDED,STOPPED,COMPLETING,CONFIGURING --format=%N/%T/%i "--nodelist=$nodes"
