# Prints the state of the services that systemd starts at boot, and of the given ones. Changes nothing.
# Sockets count as services, because they stand in for those that start on demand.
# Argument: units, separated by spaces.
# The first line lists the services that start at boot. A paragraph follows for each of them, and then for each given
# one. The paragraphs are identified by their order, because systemctl shows an alias under its unit's own name.
set -euf
export LC_ALL=C
IFS= read -r given

# "Enabled" would miss generated units, such as Debian's postgresql@15-main.service.
dependencies=$(systemctl list-dependencies --all --plain --full --no-pager default.target)
boot=$(printf '%s\n' "$dependencies" | grep -Eo '[^ ]*[^ @]\.(service|socket)$' | sort -u | tr '\n' ' ')
printf '%s\n\n' "$boot"
# shellcheck disable=SC2086
systemctl show --no-pager -p LoadState,SubState,InvocationID,TriggeredBy,ExecMainStartTimestampMonotonic -- $boot $given
