#!/usr/bin/env bash
# Unpacks the archive at $TREES_URL, with a release's cmsis-nn/ and tflm/, into the folder $1.
set -euo pipefail

folder=${1:?usage: scripts/unpack-trees.sh FOLDER}
mkdir -p "$folder"
curl --fail --location --silent --show-error --output "$folder.tar" "$TREES_URL"
sha256sum --check <<<"$TREES_SHA256  $folder.tar"
tar --extract --file "$folder.tar" --directory "$folder"
