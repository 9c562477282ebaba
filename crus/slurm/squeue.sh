# Prints the nodes, state and ID of each job that occupies one of the nodes on standard input.
# Filter variables such as SQUEUE_USERS are cleared, because they would hide jobs.
unset SQUEUE_ACCOUNT SQUEUE_LICENSES SQUEUE_NAMES SQUEUE_PARTITION SQUEUE_QOS SQUEUE_USERS
IFS= read -r nodes
squeue --all --noheader --states=RUNNING,SUSPENDED,STOPPED,COMPLETING,CONFIGURING --format=%N/%T/%i "--nodelist=$nodes"
