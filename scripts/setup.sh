#!/usr/bin/env bash
# Make this folder ready to work in: system packages, .venv, tinymlaas with all extras.
# Safe to repeat; a run that finds everything in place ends within a second and needs no network.
#   scripts/setup.sh laptop                     only what compiling for a Cortex-M board takes
#   scripts/setup.sh quick                      the same, and what the linters and unit tests take
#   scripts/setup.sh farm                       what a laptop takes, and a farm's servers
#   scripts/setup.sh motion                     only what examples/motion takes
#   scripts/setup.sh torch                      all, PyTorch and MLflow, which only slow tests need
#   PYTHON=python3.12 scripts/setup.sh          choose the interpreter
#   SKIP_SYSTEM_PACKAGES=1 scripts/setup.sh     the toolchains and QEMU are there by other means
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

readonly VENV=.venv
readonly STAMP=$VENV/.tinymlaas-setup
readonly ASKED=${1:-all}
readonly WANTED=${ASKED/#torch/all}
case $WANTED in
  laptop) EXTRAS=laptop ;;
  quick) EXTRAS=laptop,devices,plot,examples,docs,deploy,dev ;;
  farm) EXTRAS=laptop,farm ;;
  motion) EXTRAS=sklearn ;;
  all) EXTRAS=laptop,iree,emx,ethos-u,gpu,fpga,quantize,farm,devices,probe,standalone,plot,examples,docs,deploy,dev ;;
  *) echo "setup.sh: unknown argument $ASKED (laptop, quick, farm, motion, all, torch)" >&2 && exit 2 ;;
esac

say() { printf 'setup: %s\n' "$*" >&2; }
die() {
  say "error: $*"
  exit 1
}

# The first interpreter that runs and is new enough; version managers leave shims that do not run.
find_python() {
  local candidate
  for candidate in ${PYTHON:-python3 python3.13 python3.12 python3.11}; do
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

has_venv_module() { "$1" -c 'import ensurepip, venv' 2>/dev/null; }

install_system_packages() {
  local extra=()
  local python
  if python=$(find_python); then
    has_venv_module "$python" || extra=(python3-venv)
  elif [ -z "${PYTHON:-}" ] && ! command -v python3 >/dev/null; then
    extra=(python3 python3-venv)
  fi
  local section=laptop
  case $WANTED in
    quick) extra+=(git g++) ;;
    farm) extra+=(rabbitmq-server ${TINYMLAAS_TFLM_ROOT:+libstdc++-arm-none-eabi-newlib}) ;;
    *) section=$WANTED ;;
  esac
  scripts/system-packages.sh "$section" ${extra[@]+"${extra[@]}"}
}

# Whatever decides what is in .venv. The folder's own path is in it because a virtual environment
# that was moved or copied still points at the old place.
fingerprint() {
  { pwd && sha256sum pyproject.toml constraints.txt scripts/*.sh scripts/system-packages.txt; } |
    sha256sum | cut -d' ' -f1
}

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

create_venv() {
  venv_is_ours && return
  local python
  python=$(find_python) || die "Python 3.11 or newer is needed${PYTHON:+, $PYTHON is not};" \
    "found: $(python3 --version 2>/dev/null || echo none)." \
    "Install one, or name it: PYTHON=/path/to/python3 make test"
  has_venv_module "$python" ||
    die "$python has no venv or ensurepip module; install its -venv package" \
      "(apt-get install $(basename "$(readlink -f "$(command -v "$python")")")-venv)"
  say "creating $VENV with $("$python" --version)"
  "$python" -m venv --clear $VENV >&2 || die "could not create $VENV with $python"
}

# The example reads a data file of this package, and imports nothing of it.
install_recordings() { [ "$WANTED" != motion ] || "$@" --no-deps seglearn; }

install_project() {
  "$@" --no-build-isolation --editable ".[$EXTRAS]" && install_recordings "$@"
}

# uv installs everything in less than half of pip's time, but does not read pip's configuration:
# it is not used where that names another index or a proxy.
install_with_uv() {
  [[ $WANTED == @(all|quick) ]] || return
  [[ ! $("$VENV/bin/python" -m pip config list) =~ \.(index-[a-z]+|no-index|proxy)= ]] || return
  "$@" uv && install_project "$VENV/bin/python" -m uv pip install --quiet \
    --python "$VENV/bin/python" --constraint constraints.txt && return
  say "uv could not install the packages; trying pip"
  return 1
}

# The build back ends come first, so that the install needs no isolated build. setuptools and wheel
# are for python_speech_features, a reference of the tests that is published only as source.
install_python_packages() {
  say "installing Python packages (a few minutes the first time)"
  export PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_INPUT=1
  local file pip=("$VENV/bin/python" -m pip install --quiet --constraint constraints.txt)
  {
    "${pip[@]}" hatchling editables setuptools wheel &&
      { install_with_uv "${pip[@]}" || install_project "${pip[@]}"; }
  } >&2 || die "pip could not install the packages; see its message above"
  # tosa-converter-for-tflite installs its own tests as `tests`, which would hide ours.
  rm -rf $VENV/lib/python*/site-packages/tests
  # Under LC_ALL=C, Python before 3.13 does not start if a .pth file names a path with accents.
  if pwd | LC_ALL=C grep -q '[^ -~]'; then
    for file in "$VENV"/lib/python*/site-packages/*tinymlaas.pth; do
      [ ! -f "$file" ] || echo ../../../.. >"$file"
    done
  fi
  # The sandbox can write no bytecode, and would compile these sources at each start.
  $VENV/bin/python -m compileall -qq -j 2 -x '/(tests?|include)/' \
    tinymlaas storage workers $VENV/lib >&2 || true
}

# pip and not uv, which would overlook a CPU build among the wheels that pip is configured to find.
install_torch() {
  grep -qx "$(fingerprint) torch" $STAMP && return
  say "installing PyTorch and MLflow"
  PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_INPUT=1 $VENV/bin/python -m pip install --quiet \
    --constraint constraints.txt torch onnxscript mlflow-skinny >&2 ||
    die "pip could not install PyTorch; see its message above"
  echo "$(fingerprint) torch" >>$STAMP
}

main() {
  mkdir -p .cache
  exec 9>.cache/setup.lock
  flock 9 # two makes at once must not build one .venv
  [ -n "${SKIP_SYSTEM_PACKAGES:-}" ] || install_system_packages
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
