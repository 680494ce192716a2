#!/usr/bin/env bash
# Put RabbitMQ 4.2 with its Erlang from conda-forge into a folder and print the path of its
# rabbitmq-server, which TINYMLAAS_RABBITMQ_SERVER can name. A folder that has it is left as it is.
#   scripts/rabbitmq42.sh FOLDER      needs micromamba (ends with status 3 without it); 340 MB
#   scripts/rabbitmq42.sh FOLDER 3.13   another series, to upgrade from
set -euo pipefail

readonly FOLDER=$(realpath -m "${1:?usage: rabbitmq42.sh FOLDER}")
readonly CONDA=$FOLDER/conda BIN=$FOLDER/bin SERIES=${2:-4.2}

# The packaged programs find Erlang in PATH, where another release of it may come first.
write_program() {
  cat >"$BIN/$1" <<PROGRAM
#!/bin/sh
PATH='$CONDA/bin':\$PATH exec '$CONDA/lib/rabbitmq/sbin/$1' "\$@"
PROGRAM
  chmod +x "$BIN/$1"
}

if [ ! -x "$BIN/rabbitmq-server" ]; then
  if ! command -v micromamba >/dev/null; then
    echo "micromamba is not installed, which gets RabbitMQ $SERIES from conda-forge" >&2
    exit 3
  fi
  rm -rf "$CONDA"
  micromamba create --yes --quiet --prefix "$CONDA" --channel conda-forge "rabbitmq-server=$SERIES.*" >&2
  mkdir -p "$BIN"
  ln -sf "$CONDA/bin/epmd" "$BIN/epmd"
  write_program rabbitmqctl
  write_program rabbitmq-server
fi
printf '%s\n' "$BIN/rabbitmq-server"
