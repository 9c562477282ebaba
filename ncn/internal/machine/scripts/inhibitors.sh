# Prints the inhibitor locks of systemd-logind, or nothing if there is no logind, D-Bus or busctl. Changes nothing.
busctl call --auto-start=no --timeout=10 org.freedesktop.login1 /org/freedesktop/login1 \
  org.freedesktop.login1.Manager ListInhibitors 2>/dev/null || true
