# Writes a tar archive of the entries named on standard input, one per line and starting with "./". Changes nothing.
# If a file cannot be read, the archive is still completed, and a line on standard error starts with "unreadable ".
# Files that change or vanish meanwhile, as logs do, are no error.
set -eu
export LC_ALL=C

archive() {
  set -- --create --file=- --directory=/ --numeric-owner --no-recursion
  case $(tar --version) in
  # Without --null, GNU tar would unquote and trim the names.
  *GNU*) tr '\n' '\0' | tar "$@" --blocking-factor=128 --hard-dereference --null --no-unquote --files-from=- ;;
  *) tar "$@" --files-from=- ;;
  esac
}
harmless=': (No such file or directory|file changed as we read it|File removed before we read it|File shrank by .*)$'
harmless="$harmless|^tar: (Exiting with failure status|error exit delayed)"

# The caller notices if tar dies, because the archive then has no end marker.
{ archive 2>&1 >&3 | grep -Ev "$harmless" | sed -n '1s/^/unreadable /p' >&2; } 3>&1
