name: tinymlaas check
description: Fail if a model breaks a limit, or needs more flash, RAM or time or is less accurate than before

inputs:
  config:
    description: The file with models, boards and limits
    default: tinymlaas.toml
  base:
    description: The commit to compare with
    default: ${{ github.event.pull_request.base.sha || github.event.before }}
  packages:
    description: More Ubuntu packages, such as the toolchains for AVR and RISC-V
    default: ""
  quantize:
    description: Whether a model is a Keras file or a SavedModel, which takes TensorFlow
    default: "false"

runs:
  using: composite
  steps:
    - id: python
      uses: actions/setup-python@v6
      with:
        python-version: "3.11"
        update-environment: false
    - uses: actions/cache@v5
      with:
        path: ${{ runner.temp }}/tinymlaas-store
        key: tinymlaas-${{ inputs.config }}-${{ github.sha }}
        restore-keys: tinymlaas-${{ inputs.config }}-
    - name: Let the sandbox run # Ubuntu 24.04 keeps programs from user namespaces
      if: runner.environment == 'github-hosted'
      shell: bash
      run: sudo sysctl --ignore kernel.apparmor_restrict_unprivileged_userns=0
    - name: Install
      shell: bash
      env:
        PYTHON: ${{ steps.python.outputs.python-path }}
        PACKAGES: ${{ inputs.packages }}
        QUANTIZE: ${{ inputs.quantize }}
      run: '"$GITHUB_ACTION_PATH/../install.sh"'
    - name: Check
      shell: bash
      env:
        CONFIG: ${{ inputs.config }}
        BASE: ${{ inputs.base }}
        TINYMLAAS_STORE: ${{ runner.temp }}/tinymlaas-store
      run: '"$GITHUB_ACTION_PATH/../check.sh" "$CONFIG" "$BASE" "$GITHUB_STEP_SUMMARY"'
