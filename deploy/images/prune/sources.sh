#!/bin/sh
# Copies C and C++ sources and licences of a tree, without its history, models and programs.
# The copy has the same digest in a compiler's version, so its modules can be rebuilt with the tree.
#   sources.sh TREE DESTINATION FOLDER...
set -eu
mkdir -p "$2"
destination=$(realpath "$2")
cd "$1"
shift 2

# What tells the version: a pack's description, or the commit of a checkout.
find . -maxdepth 1 -name '*.pdsc' -exec cp --no-preserve=mode --target-directory "$destination" {} +
commit=$(cat .git/HEAD 2>/dev/null || true)
case $commit in ref:*)
  name=${commit#ref: }
  commit=$(cat ".git/$name" 2>/dev/null || sed -n "s| $name\$||p" .git/packed-refs 2>/dev/null || true) ;;
esac
if [ -n "$commit" ]; then
  mkdir "$destination/.git"
  echo "$commit" > "$destination/.git/HEAD"
fi

for part in LICENSE* "$@"; do
  [ ! -e "$part" ] || find "$part" -name .git -prune -o -xtype f \
    \( -name '*.[ch]' -o -name '*.cc' -o -name '*.hpp' -o -name '*.inc' -o -path '*LICENSE*' -o -name 'COPYING*' \) \
    -exec cp --parents --no-preserve=mode --target-directory "$destination" {} +
done
[ -d "$destination/$1" ] || { echo "the tree for $destination has no sources in $1/: name its root" >&2; exit 1; }
