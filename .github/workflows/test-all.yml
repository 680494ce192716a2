# `make test-all` every week and on request, with a job for each area of tests/tiers.py.
name: test-all

on:
  schedule:
    - cron: "17 2 * * 6"
    - cron: "17 2 1 * *" # once a month the test matrices are not thinned out
  workflow_dispatch:
  workflow_call: # by a release

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  part:
    strategy:
      fail-fast: false
      matrix:
        part:
          - SHARD=lint
          - SHARD=rabbitmq4
          - AREA=farm
          - AREA=cluster
          - AREA=storage
          - AREA=codegen
          - AREA=operators
          - AREA=commands
          - AREA=max_loss
          - AREA=clients
          - AREA=modules
          - AREA=builds
          - AREA=training
          - AREA=devices
          - AREA=vendors
          - AREA=project
          - AREA=deploy
          - AREA=security
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    env:
      PART: ${{ matrix.part }}
      EVERY_COMBINATION: ${{ github.event.schedule == '17 2 1 * *' && '1' || '' }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {persist-credentials: false, fetch-depth: 0} # tests build the released agents
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with: {python-version: "3.11"}
      - name: Let the sandbox run # Ubuntu 24.04 keeps programs from user namespaces
        run: sudo sysctl --ignore kernel.apparmor_restrict_unprivileged_userns=0
      - name: Make room for PyTorch and the container images
        run: sudo rm -rf /usr/share/dotnet /usr/local/lib/android
      - name: Install micromamba, with which the Kubernetes tools and Renode are installed
        run: |
          "$CONDA/bin/conda" create --yes --prefix "$RUNNER_TEMP/mamba" --override-channels --channel conda-forge micromamba
          sudo install "$RUNNER_TEMP/mamba/bin/micromamba" /usr/local/bin/
      - name: Give the tests the vendors' source trees that a release's images get
        if: ${{ vars.TREES_URL }}
        env:
          TREES_URL: ${{ vars.TREES_URL }}
          TREES_SHA256: ${{ vars.TREES_SHA256 }}
        run: |
          scripts/unpack-trees.sh "$RUNNER_TEMP/trees"
          {
            echo "TINYMLAAS_TEST_CMSIS_NN=$RUNNER_TEMP/trees/cmsis-nn"
            echo "TINYMLAAS_TEST_TFLM=$RUNNER_TEMP/trees/tflm"
          } >>"$GITHUB_ENV"
      - name: Run the tests as root, which the tests of images and of a Kubernetes node need
        run: |
          sudo git config --system safe.directory "$PWD"
          sudo --preserve-env=CI,EVERY_COMBINATION,TINYMLAAS_TEST_CMSIS_NN,TINYMLAAS_TEST_TFLM \
            env "PATH=$PATH" make test-all "$PART"
      - name: Keep the durations, for `make durations FROM=...`
        if: ${{ !cancelled() && startsWith(matrix.part, 'AREA') }}
        uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
        with:
          name: durations-${{ strategy.job-index }}
          path: |
            out/durations.json
            out/test-all/*.xml
