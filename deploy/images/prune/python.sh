#!/bin/sh
# A step of the image's build: deletes large data of Python packages, and compiles their modules.
# It deletes no module that a package could import: SciPy, for one, imports even NumPy's f2py.
set -eu
cd /opt/tinymlaas/lib/python3*/site-packages

# The descriptions of AWS's hundreds of services. botocore reads one only to make a client for it,
# and we need the store and those that hand out credentials.
find botocore/data -mindepth 1 -maxdepth 1 -type d \
  ! -name s3 ! -name sts ! -name 'sso*' ! -name signin -exec rm -rf {} +
# C++ headers, which only the build of a custom operator reads.
rm -rf tensorflow/include
# The models and tensors of ONNX's conformance tests, which only its test runner reads.
rm -rf onnx/backend/test/data
# Symbols that only a debugger reads; the dynamic linker's stay. Only the largest libraries are
# stripped, since strip damages some that patchelf has changed.
find . -type f \( -name 'libtensorflow_*.so*' -o -name '_rust.abi3.so' \) -exec strip --strip-unneeded {} +

# Pods cannot write bytecode, and a build may change the times of files.
# no_debug_ranges makes bytecode smaller; tracebacks then show the line, but do not underline it.
# Modules that are hardly ever imported get no bytecode; they still work, but load more slowly.
rare='pygments/(lexers|styles|formatters)/[a-z]|/(cffi|pycparser)/|/(numpy|scipy|sklearn)/(.*/)?tests/'
rare="$rare|opentelemetry/(sdk/metrics|semconv/_incubating)/"
python3 -X no_debug_ranges -m compileall -q --invalidation-mode unchecked-hash -x "$rare" "$PWD"
