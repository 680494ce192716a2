# shellcheck shell=bash
# What setup.sh checks before it downloads anything: Python, the disk and namespaces.

# The first interpreter that runs and is new enough; version managers leave shims that do not run.
find_python() {
  local candidate
  for candidate in ${PYTHON:-python3 python3.14 python3.13 python3.12 python3.11}; do
    if "$candidate" -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null; then
      quickest_like "$candidate"
      return
    fi
  done
  return 1
}

# Distributions build Python with profile-guided optimisation; pyenv and the like do not, and theirs
# takes a third longer. So of two with the same version the system's is taken, unless one was named.
quickest_like() {
  local version='import ensurepip, sys; print(sys.version_info[:2])' systems
  if [ -z "${PYTHON:-}" ] && systems=$(/usr/bin/python3 -c "$version" 2>/dev/null) &&
    [ "$systems" = "$("$1" -c "$version" 2>/dev/null)" ]; then
    echo /usr/bin/python3
  else
    printf '%s\n' "$1"
  fi
}

require_python() {
  find_python || die "Python 3.11 or newer is needed${PYTHON:+, $PYTHON is not};" \
    "found: $(python3 --version 2>/dev/null || echo none)." \
    "Install one, or name it: export PYTHON=/path/to/python3"
}

# Arguments: the megabytes that are needed in this folder, and in /usr.
require_disk() {
  [ -z "${SKIP_DISK_CHECK:-}" ] || return 0
  local shortage
  shortage=$(df -Pk . /usr | awk -v here="$1" -v usr="$2" '
    NR > 1 { needed[$NF] += NR == 2 ? here : usr; free[$NF] = $4 / 1000 }
    END {
      for (disk in needed) if (needed[disk] > free[disk])
        printf "about %.1f GB are needed on %s, which has %.1f GB free; ",
          needed[disk] / 1000, disk, free[disk] / 1000
    }')
  [ -z "$shortage" ] || die "${shortage}make room, or set SKIP_DISK_CHECK=1 to try anyway"
}

has_namespaces() {
  if command -v bwrap; then
    bwrap --unshare-all --ro-bind / / true
  else # Ubuntu's profile allows them to bubblewrap alone
    unshare --user --map-root-user --mount true || [ -e /etc/apparmor.d/bwrap-userns-restrict ]
  fi
} >/dev/null 2>&1

require_namespaces() {
  has_namespaces || die "these tests need the sandbox, but user namespaces are forbidden here:" \
    "allow them (docs/concepts/security-model.md#requirements), or run plain 'make test' without CI=true"
}
