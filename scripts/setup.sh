#!/usr/bin/env bash
# Make this folder ready to work in: system packages, .venv, tinymlaas with all extras.
# Safe to repeat; a run that finds everything in place ends within a second and needs no network.
#   scripts/setup.sh laptop                     only what compiling for a Cortex-M board takes
#   scripts/setup.sh demo                       the same; without root or apt, the extra `standalone`
#   scripts/setup.sh quick                      what a laptop, the linters and all unit tests take
#   scripts/setup.sh farm                       what a laptop takes, a farm's servers, and training
#   scripts/setup.sh test                       what `make test` takes
#   scripts/setup.sh motion                     only what examples/motion takes
#   scripts/setup.sh containers                 only what `make images` and `make compose` take
#   scripts/setup.sh torch                      all, PyTorch and MLflow, which only slow tests need
#   PYTHON=python3.12 scripts/setup.sh          choose the interpreter
#   SKIP_SYSTEM_PACKAGES=1 scripts/setup.sh     the toolchains and QEMU are there by other means
#   NEEDS_SANDBOX=true scripts/setup.sh         stop at once if namespaces are forbidden
# `demo` uses only what macOS has too: bash 3.2, and no GNU tool.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/setup-output.sh
. scripts/setup-checks.sh

readonly VENV=.venv
readonly STAMP=$VENV/.tinymlaas-setup
readonly ASKED=${1:-all}
readonly PIP=("$VENV/bin/python" -m pip install --quiet --constraint constraints.txt)
export PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_INPUT=1

# Sets a part's pip extras, its arguments of system-packages.sh, and the disk space for each, which
# includes the downloads.
choose_part() {
  WANTED=$1
  SYSTEM=(laptop)
  case $WANTED in
    laptop) EXTRAS=laptop VENV_MB=1000 SYSTEM_MB=1500 ;;
    standalone) EXTRAS=standalone VENV_MB=1100 SYSTEM_MB=0 ;;
    quick) EXTRAS=laptop,devices,plot,examples,docs,deploy,dev VENV_MB=2800 SYSTEM_MB=1600
      SYSTEM+=(git g++) ;;
    farm) EXTRAS=laptop,farm,sklearn VENV_MB=1500 SYSTEM_MB=1600
      SYSTEM+=(rabbitmq-server ${TINYMLAAS_TFLM_ROOT:+libstdc++-arm-none-eabi-newlib}) ;;
    test) EXTRAS=laptop,devices,sklearn,test VENV_MB=1700 SYSTEM_MB=1800
      SYSTEM+=(cmake git g++ rabbitmq-server) ;;
    motion) EXTRAS=sklearn VENV_MB=800 SYSTEM_MB=1800
      SYSTEM=(motion) ;;
    containers) EXTRAS=farm VENV_MB=700 SYSTEM_MB=0
      SYSTEM=(none) ;;
    all) EXTRAS=laptop,iree,emx,ethos-u,gpu,fpga,quantize,farm,devices,probe,standalone,plot,examples,docs,deploy,dev
      VENV_MB=7000 SYSTEM_MB=6500 SYSTEM=(all) ;;
    demo) choose_part laptop ;;
    torch) choose_part all ;;
    *) echo "setup.sh: unknown argument $ASKED (laptop, demo, quick, farm, test, motion, containers, all, torch)" >&2
      exit 2 ;;
  esac
}

# Sets MISSING_PACKAGES to the number of system packages that are to be installed.
plan_system_packages() {
  MISSING_PACKAGES=0
  [ -z "${SKIP_SYSTEM_PACKAGES:-}" ] || return 0
  local answer=unavailable
  # A demo that has gone without root asks for no password again.
  if [ "$ASKED" != demo ] || ! grep -qs ' standalone$' $STAMP; then
    answer=$(scripts/system-packages.sh --check "${SYSTEM[@]}")
  fi
  if [ "$answer" != unavailable ]; then
    MISSING_PACKAGES=$answer
  elif [ "$ASKED" = demo ]; then
    say "without root or apt, the C compiler and the simulator come from the pip extra 'standalone'"
    choose_part standalone
  else
    scripts/system-packages.sh "${SYSTEM[@]}" </dev/null # fails, and says what to do
  fi
}

check_python() {
  venv_is_ours && return
  # Without any Python, the system's comes first and alone, since it may be too old.
  if [ -z "${PYTHON:-}${SKIP_SYSTEM_PACKAGES:-}" ] && ! { command -v python3 || find_python; } >/dev/null; then
    scripts/system-packages.sh none python3 python3-venv
  fi
  require_python >/dev/null
}

check_disk() {
  local venv_mb=$VENV_MB system_mb=$((MISSING_PACKAGES * 500)) # few packages are larger
  [ ! -d $VENV ] || venv_mb=$((VENV_MB - $(du -sm $VENV | cut -f1)))
  require_disk $((venv_mb > 0 ? venv_mb : 0)) $((system_mb < SYSTEM_MB ? system_mb : SYSTEM_MB))
}

# Whatever decides what is in .venv. The folder's own path is in it because a virtual environment
# that was moved or copied still points at the old place.
fingerprint() { { pwd && cat pyproject.toml constraints.txt scripts/setup.sh; } | cksum | cut -d' ' -f1; }

# pip's script names its Python in the first line, or in the second if the path is long or has spaces.
venv_is_ours() {
  [ -x $VENV/bin/python ] && $VENV/bin/python -c 'import pip' 2>/dev/null &&
    head -n 2 $VENV/bin/pip | grep -qF "$PWD/$VENV/bin/"
}

# Where all is installed each part is, too.
is_ready() {
  [ -f $STAMP ] && venv_is_ours && [ -x $VENV/bin/tinymlaas ] || return
  grep -qxE "$(fingerprint) ($WANTED|all)" $STAMP
}

# Debian's Python lacks pip until root installs python3-venv, but anybody can download Debian's wheel.
add_debians_pip() (
  python=$PWD/$VENV/bin/python
  folder=$(mktemp -d) && trap 'rm -rf "$folder"' EXIT && cd "$folder" && mkdir partial || exit
  apt=(apt-get -qq -o "Dir::State::Lists=$folder" -o "Dir::Cache=$folder")
  "${apt[@]}" update || true # one broken source does not matter
  "${apt[@]}" download python3-pip-whl && dpkg-deb --extract ./*.deb . || exit
  wheel=$(echo usr/share/python-wheels/pip-*.whl)
  "$python" "$wheel/pip" install --no-index "$wheel"
)

create_venv() {
  venv_is_ours && return
  local python
  python=$(require_python)
  say "creating $VENV with $("$python" --version)"
  if "$python" -c 'import ensurepip, venv' 2>/dev/null; then
    quietly "$python" -m venv --clear $VENV || die "could not create $VENV with $python"
  elif ! { quietly "$python" -m venv --clear --without-pip $VENV && quietly add_debians_pip; }; then
    die "$python has no venv or ensurepip module; install its -venv package" \
      "(apt-get install $(basename "$(readlink -f "$(command -v "$python")")")-venv)"
  fi
}

# The example reads a data file of this package, and imports nothing of it.
install_recordings() { [ "$WANTED" != motion ] || "$@" --no-deps seglearn; }

install_project() {
  "$@" --no-build-isolation --editable ".[$EXTRAS]" && install_recordings "$@"
}

# uv installs everything in less than half of pip's time, but does not read pip's configuration:
# it is not used where that names another index or a proxy.
install_with_uv() {
  case $WANTED in all | quick | test) ;; *) return 1 ;; esac
  [[ ! $("$VENV/bin/python" -m pip config list) =~ \.(index-[a-z]+|no-index|proxy)= ]] || return
  quietly "${PIP[@]}" uv && quietly install_project "$VENV/bin/python" -m uv pip install --quiet \
    --python "$VENV/bin/python" --constraint constraints.txt && return
  say "uv could not install the packages; trying pip"
  return 1
}

# The build back ends come first, so that the install needs no isolated build. setuptools and wheel
# are for python_speech_features, a reference of the tests that is published only as source.
install_python_packages() {
  say "installing Python packages (a few minutes the first time)"
  local file backends=(hatchling editables)
  [[ $EXTRAS != *,dev ]] || backends+=(setuptools wheel)
  {
    quietly "${PIP[@]}" "${backends[@]}" && { install_with_uv || quietly install_project "${PIP[@]}"; }
  } || die "pip could not install the packages; see its message above"
  # tosa-converter-for-tflite installs its own tests as `tests`, which would hide ours.
  rm -rf $VENV/lib/python*/site-packages/tests
  # Under LC_ALL=C, Python before 3.13 does not start if a .pth file names a path with accents.
  if pwd | LC_ALL=C grep -q '[^ -~]'; then
    for file in "$VENV"/lib/python*/site-packages/*tinymlaas.pth; do
      [ ! -f "$file" ] || printf '../../../../.editable/%s\n' run types >"$file"
    done
  fi
  # The sandbox can write no bytecode, and would compile these sources at each start.
  say "compiling Python's bytecode"
  $VENV/bin/python -m compileall -qq -j 2 -x '/(tests?|include)/' \
    tinymlaas storage workers $VENV/lib >/dev/null 2>&1 || true
}

# pip and not uv, which would overlook a CPU build among the wheels that pip is configured to find.
install_torch() {
  grep -qx "$(fingerprint) torch" $STAMP && return
  say "installing PyTorch and MLflow"
  quietly "${PIP[@]}" torch onnxscript mlflow-skinny ||
    die "pip could not install PyTorch; see its message above"
  echo "$(fingerprint) torch" >>$STAMP
}

main() {
  choose_part "$ASKED"
  mkdir -p .cache
  exec 9>.cache/setup.lock
  if command -v flock >/dev/null; then flock 9; fi # two makes at once must not build one .venv
  [ "${NEEDS_SANDBOX:-}" != true ] || require_namespaces
  check_python
  plan_system_packages
  if [ "$MISSING_PACKAGES" != 0 ] || ! is_ready; then
    check_disk
    has_namespaces || say "there are no user namespaces here, so the demos and 'make test' will run" \
      "without the sandbox; to allow it, see docs/concepts/security-model.md#requirements"
  fi
  [ "$MISSING_PACKAGES" = 0 ] || scripts/system-packages.sh "${SYSTEM[@]}"
  if ! is_ready; then
    grep -qs "^$(fingerprint) " $STAMP && [ -x $VENV/bin/tinymlaas ] || rm -f $STAMP
    create_venv
    install_python_packages
    echo "$(fingerprint) $WANTED" >>$STAMP
    say "ready: $VENV/bin/tinymlaas"
  fi
  [ "$ASKED" != torch ] || install_torch
}

main
