#!/bin/sh
# A step of the image's build: deletes large parts of Debian's packages that no process reads.
# Licences stay, and so do apt and dpkg's database, for scanners and for images built on ours.
set -eu
[ "$0" = /tmp/debian.sh ] || { echo "$0 deletes system files: only the Dockerfile runs it" >&2; exit 2; }

# Manuals and translations. Debian's policy (12.3) forbids a package to need its files in
# /usr/share/doc, and a program without translations prints English. Debian's slim image lacks them too.
find /usr/share/doc -type f ! -name copyright -delete
rm -rf /usr/share/locale/* /usr/share/info/*
# Packages expect the folders of manuals to exist.
mkdir -p /usr/share/man
find /usr/share/man ! -type d -delete
# The C library's converters for character sets other than UTF-8. Python has its own codecs, and
# compilers get only UTF-8.
rm -rf /usr/lib/*/gconv
# What the installation itself has left behind. `apt-get update` fetches the lists again.
find /var/cache /var/log ! -type d -delete
rm -rf /var/lib/apt/lists/* /var/lib/dpkg/*-old /tmp/*.sh

# No process of an image may gain privileges.
find /usr -type f -perm /6000 -exec chmod ug-s {} +
