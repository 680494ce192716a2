#!/bin/sh
# A step of the image's build: removes what no process imports, and compiles the rest.
set -eu
cd /opt/tinymlaas/lib/python3*/site-packages

# Of AWS's hundreds of services: the store, and those that hand out credentials.
find botocore/data boto3/data -mindepth 1 -maxdepth 1 -type d \
  ! -name s3 ! -name sts ! -name 'sso*' ! -name signin -exec rm -rf {} +
# This table of AWS endpoints takes over 1 MB, and botocore also reads it gzipped (its loaders.py).
gzip --best --no-name botocore/data/endpoints.json
find . -type d -path './numpy/*' -name tests -prune -exec rm -rf {} +
find . \( -name '*.pyi' -o -name examples-1.json \) -delete
rm -rf tensorflow/include onnx/backend/test/data numpy/distutils numpy/f2py
rm -rf fastapi/.agents
# Rich brings a highlighter for hundreds of languages; at most a traceback is highlighted here.
find pygments/lexers -type f ! -name __init__.py ! -name _mapping.py ! -name python.py \
  ! -name special.py -delete
# Not all libraries: strip damages some that patchelf has changed.
find . -type f \( -name 'libtensorflow_*.so*' -o -name '_rust.abi3.so' -o -name '_yaml.*.so' \) \
  -exec strip --strip-unneeded {} +

# Pods cannot write bytecode, and a build may change the times of files.
# no_debug_ranges makes bytecode smaller; tracebacks then show the line, but do not underline it.
# Modules that are hardly ever imported get no bytecode; they still work, but load more slowly.
rare='pygments/(lexers|styles|formatters)/[a-z]|/(cffi|pycparser)/'
rare="$rare|opentelemetry/(sdk/metrics|semconv/_incubating)/"
python3 -X no_debug_ranges -m compileall -q --invalidation-mode unchecked-hash -x "$rare" "$PWD"
