# The quick tests on Linux. On Windows and macOS: the client, with a module that Linux has made, and
# compiling without a sandbox.
name: test

on:
  push:
    branches: [main]
  pull_request:
  workflow_call: # by a release

permissions:
  contents: read

concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: true

defaults:
  run:
    shell: bash

jobs:
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {persist-credentials: false, fetch-depth: 0} # tests build the released agents
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with: {python-version: "3.11"}
      - name: Let the sandbox run # Ubuntu 24.04 keeps programs from user namespaces
        run: sudo sysctl --ignore kernel.apparmor_restrict_unprivileged_userns=0
      - name: Make room # a runner is promised 14 GB of disk, and all tools take 12
        run: sudo rm -rf /usr/share/dotnet /usr/local/lib/android
      - run: make test
      - run: make lint
      - run: make test-rest

  module:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {persist-credentials: false}
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with: {python-version: "3.11"}
      - name: Let the sandbox run
        run: sudo sysctl --ignore kernel.apparmor_restrict_unprivileged_userns=0
      - name: Compile a module, and note what the client writes on Linux
        run: |
          make laptop
          .venv/bin/tinymlaas compile examples/digits/digits_int8.tflite --board nucleo-l4r5zi -o out/given
          .venv/bin/tinymlaas keys show >out/given/signer.pub
          .venv/bin/python tests/portable/tour.py out/given out/tour
      - uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
        with: {name: given, path: out/given, retention-days: 1}

  client:
    needs: module
    strategy:
      fail-fast: false
      matrix:
        system: [windows-latest, macos-latest]
        python: ["3.11", "3.14"]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {persist-credentials: false}
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with: {python-version: "${{ matrix.python }}"}
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with: {name: given, path: out/given}
      - run: pip install . pytest
      - name: The commands that need no farm
        run: python tests/portable/tour.py out/given out/tour
      # From outside the clone, so that the installed package is tested.
      - name: The HTTP client
        run: |
          cp tests/portable/test_http.py out/
          cd out
          pytest --noconftest --rootdir . test_http.py

  standalone:
    strategy:
      fail-fast: false
      matrix:
        system: [windows-latest, macos-latest]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {persist-credentials: false}
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with: {python-version: "3.12"}
      - run: pip install ".[standalone]" pytest
      - name: Compile, verify, run and export without a sandbox
        run: python tests/portable/local_tour.py examples/digits "out/Jörg's tour"
      - name: Time limits, cancellation and crashes
        run: |
          cp tests/portable/test_plain_jobs.py out/
          cd out
          pytest --noconftest --rootdir . test_plain_jobs.py
