#!/usr/bin/env bash
# Install the Debian packages of system-packages.txt, and those named as arguments, that are missing.
# If none is missing it asks neither apt nor the network.
#   scripts/system-packages.sh [none|laptop|motion|all] [PACKAGE...]  that section and those before it
#   scripts/system-packages.sh --check ...     only print how many are missing, or "unavailable"
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/setup-output.sh

action=install_missing
[ "${1:-}" != --check ] || { action=print_state && shift; }
lines=p
case ${1:-} in
  none) lines=d && shift ;;
  laptop) lines='/^\[laptop]/,/^\[motion]/p' && shift ;;
  motion) lines='/^\[laptop]/,/^\[all]/p' && shift ;;
  all) shift ;;
esac

snaps='s/^!//'
! grep -qsx 'ID=ubuntu' "${OS_RELEASE:-/etc/os-release}" || snaps='/^!/d'

list() {
  sed -n "$lines" scripts/system-packages.txt | sed -e 's/[#[].*//' -e 's/[[:space:]]//g' -e "$snaps"
}
required() { list | grep -v -e '^?' -e '^$'; }
optional() { list | sed -n 's/^?//p'; }

installed_of() {
  dpkg-query -W -f='${Package} ${Status}\n' "$@" 2>/dev/null | sed -n 's/ install ok installed$//p'
}

missing_of() {
  [ $# -gt 0 ] || return 0
  LC_ALL=C comm -13 <(installed_of "$@" | LC_ALL=C sort -u) <(printf '%s\n' "$@" | LC_ALL=C sort -u)
}

# Prints the systemd units of the servers that these packages bring, but not of those that the user
# already has, for example from a vendor's archive.
new_server_units() {
  local package units unit file
  for package; do
    case $package in
      rabbitmq-server) units=(rabbitmq-server.service epmd.service epmd.socket) ;;
      openssh-server) units=(ssh.service ssh.socket) ;;
      mosquitto | prometheus) units=("$package.service") ;;
      *) continue ;;
    esac
    for unit in "${units[@]}"; do
      for file in {/etc,/lib,/usr/local/lib}"/systemd/system/${unit%.*}.service" "/etc/init.d/${unit%.*}"; do
        [ ! -f "${SYSTEM_ROOT:-}$file" ] || continue 2
      done
      echo "$unit"
    done
  done
}

# Debian starts a server when it installs one, and at each boot; we start private ones only. A link
# masks a unit also where systemd does not run yet, as in an image that is being built.
mask_units() {
  [ $# -gt 0 ] || return 0
  local folder=${SYSTEM_ROOT:-}/etc/systemd/system unit
  "${root[@]}" mkdir -p "$folder"
  for unit; do
    [ -L "$folder/$unit" ] || "${root[@]}" ln -s /dev/null "$folder/$unit"
  done
  [ ! -d "${SYSTEM_ROOT:-}/run/systemd/system" ] || "${root[@]}" systemctl daemon-reload || true
  say "these services stay off (systemctl unmask and enable turn one on): $*"
}

# For machines that boot without systemd.
disable_init_scripts() {
  local unit
  for unit; do
    [ -f "${SYSTEM_ROOT:-}/etc/init.d/${unit%.service}" ] || continue
    quietly "${root[@]}" update-rc.d "${unit%.service}" disable || say "$unit may start at boot"
  done
}

known_to_apt() { apt-cache show --no-all-versions "$1" >/dev/null 2>&1; }

has_apt() { command -v dpkg-query && command -v apt-get; } >/dev/null

# How to become root: nothing, or sudo. Only someone at a terminal is ever asked for a password.
find_root() {
  if [ "$(id -u)" = 0 ]; then
    root=(env)
  elif sudo -n true 2>/dev/null; then
    root=(sudo -n env)
  else
    root=(sudo env)
    command -v sudo >/dev/null && [ -t 0 ] &&
      sudo -v -p "setup: password of %p, to install ${#missing[@]} system packages with sudo: "
  fi
}

find_missing() {
  mapfile -t wanted < <(required)
  mapfile -t missing < <(missing_of "${wanted[@]}" "$@")
  [ ${#missing[@]} -gt 0 ]
}

print_state() {
  if ! has_apt; then
    echo unavailable
  elif ! find_missing "$@"; then
    echo 0
  elif find_root; then
    echo ${#missing[@]}
  else
    echo unavailable
  fi
}

install_missing() {
  has_apt ||
    die "this is neither Debian nor Ubuntu; install the tools of scripts/system-packages.txt" \
      "yourself and run again with SKIP_SYSTEM_PACKAGES=1"
  find_missing "$@" || exit 0
  find_root || die "these packages are missing and neither root nor sudo is available;" \
    "as root run: apt-get install ${missing[*]}"
  say "installing system packages: ${missing[*]}"
  local package units
  local apt=("${root[@]}" DEBIAN_FRONTEND=noninteractive apt-get -qq -o DPkg::Lock::Timeout=300)
  quietly "${apt[@]}" update || say "apt-get update failed; trying with the lists there are"
  mapfile -t wanted < <(optional)
  for package in $(missing_of "${wanted[@]}"); do
    if known_to_apt "$package"; then missing+=("$package"); fi
  done
  mapfile -t units < <(new_server_units "${missing[@]}")
  mask_units "${units[@]}"
  quietly "${apt[@]}" install --yes --no-install-recommends "${missing[@]}" ||
    die "apt-get could not install: ${missing[*]}; see its message above"
  disable_init_scripts "${units[@]}"
}

"$action" "$@"
