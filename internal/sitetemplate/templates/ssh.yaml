# Site file for ncnctl on a pool of standalone Linux servers. Check it: ncnctl doctor
# Remove the "#" in front of an optional key to use it. docs/reference/site-file.md describes every key, and
# docs/guides/standalone.md has recipes. Relative paths start at the directory of this file.

# Confirmations ask for this name.
cluster: $CLUSTER

# Records of all jobs, and the maintenance locks. All operators and timers must use this directory, on this machine.
journal: journal

# A host is reached by its name, unless you add an address, as in {role: standalone, addr: "10.0.0.5:2222"}.
inventory: file
nodes:
$NODES
ssh:
  key: ~/.ssh/id_ed25519
  knownHosts: ~/.ssh/known_hosts
  # Takes addresses, users, keys, proxies and host key settings from this file. Requires the ssh command.
  #config: ~/.ssh/config
  # A user other than root needs sudo. If that needs a password, pass -K.
  #user: ops
  #sudo: true
  # Also uses the keys of ssh-agent. A systemd timer has no agent.
  #agent: true
  #proxyJump: ops@bastion.example.org

# Hosts that all jobs together may take out, and the wait for a turn; these are the defaults.
#limits: {maxUnavailable: 1, wait: 24h}

# How long a boot may take, how long services may take to start, and how long they must keep running; these are the
# defaults.
#timeouts: {boot: 30m, services: 20m, minReady: 60s}

# Your own changes. These two take a host out of a load balancer, and put it back when it is healthy.
# The action patch is built in: ncnctl maintain --all --action patch --reboot-if reboot-required
#actions:
#  - {name: leave, phase: before-disruption, applies: always, host: controller, run: 'my-balancer disable "$NODE"'}
#  - {name: rejoin, phase: returned, applies: always, host: controller, run: 'my-balancer enable "$NODE"'}

# A host returns to service only when its services are running again, and these scripts pass on it.
#checks:
#  - {name: http, run: 'curl -fsS -o /dev/null http://localhost/'}

# Which hosts need work: ncnctl reboot --all --if NAME. Status 0 means yes, and 1 means no.
# The built-in condition reboot-required works on Debian, Ubuntu, RHEL and SUSE.
#conditions:
#  - {name: flagged, run: test -e /run/please-reboot}

# For ncnctl backup. Create the store with: ncnctl init-store
#backups: backups
#archive: {paths: {standalone: [/etc/nginx]}}

# Runs on this machine when a job ends or needs manual intervention.
#notify: {run: 'logger -t ncnctl "$CLUSTER: $EVENT: $OPERATION $STATE: $MESSAGE"'}

# ncnctl unattended writes its metrics here, for the textfile collector of the node exporter.
#metricsDir: /var/lib/prometheus/node-exporter
