# The documentation as a site: `make docs-site` builds it into out/site. It loads nothing from other
# hosts, so it works without a network; scripts/docs_links.py checks that.
site_name: tinymlaas
site_description: A farm of ML compilers for microcontrollers behind one interface
docs_dir: docs
site_dir: out/site
use_directory_urls: false  # so that it can be read from a folder, without a server
strict: true

theme:
  name: material
  font: false
  icon:
    logo: material/chip
  features:
    - content.code.copy
    - navigation.footer
    - navigation.indexes
    - navigation.sections
    - navigation.tabs
    - navigation.top
    - search.highlight
    - toc.follow
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: teal
      toggle: {icon: material/weather-night, name: Dark}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: teal
      toggle: {icon: material/weather-sunny, name: Light}

plugins:
  - search:
      lang: en

# Adds what lies outside docs/: CHANGELOG.md, and each source file that a page links to.
hooks:
  - scripts/docs_hook.py

markdown_extensions:
  - admonition
  - attr_list
  - sane_lists
  - tables
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}  # GitHub's
  - pymdownx.highlight:
      use_pygments: true
  - pymdownx.magiclink
  - pymdownx.superfences
  - pymdownx.tabbed:
      alternate_style: true

validation:
  nav:
    omitted_files: warn
    not_found: warn
    absolute_links: warn
  links:
    not_found: warn
    anchors: warn
    absolute_links: warn
    unrecognized_links: warn

# The design pages are for contributors, who reach them from the home page.
not_in_nav: |
  /design/**
  /source/**

# Each section is a folder of docs/.
nav:
  - Home: index.md
  - Getting started:
      - start/quickstart.md
      - start/install.md
      - start/train-a-model.md
      - start/notebooks.md
      - start/troubleshooting.md
  - Tutorials:
      - tutorials/pytorch.md
      - tutorials/keras.md
      - tutorials/firmware.md
      - tutorials/scikit-learn.md
  - Models:
      - Compile:
          - models/compile-a-model.md
          - models/model-sources.md
          - models/choose-a-compiler.md
          - models/accuracy.md
          - models/compression.md
          - models/ram.md
          - models/time-and-energy.md
      - Inputs and kinds of models:
          - models/features.md
          - models/cameras.md
          - models/streams.md
          - models/detectors.md
          - models/classical-models.md
      - Targets:
          - models/choose-a-board.md
          - models/linux.md
          - models/accelerators.md
          - models/add-a-compiler.md
  - Firmware:
      - firmware/use-a-module.md
      - firmware/exports.md
      - firmware/migrate.md
      - firmware/measure-on-a-board.md
      - firmware/ci.md
      - firmware/evidence.md
  - Devices:
      - devices/update-a-fleet.md
      - devices/updatable-weights.md
      - devices/device-agent.md
      - devices/own-transport.md
      - devices/zephyr.md
      - devices/device-keys.md
  - Use a farm:
      - service/browser.md
      - service/http-api.md
      - service/client.md
      - service/webhooks.md
  - Run a farm:
      - farm/run-a-farm.md
      - farm/tenants.md
      - farm/sign-in.md
      - farm/store.md
      - farm/network.md
      - farm/observability.md
      - farm/runbooks.md
      - In containers:
          - farm/compose.md
          - farm/container-images.md
          - farm/kubernetes-install.md
          - farm/gitops.md
  - Concepts:
      - concepts/how-it-works.md
      - concepts/verified.md
      - concepts/security-model.md
      - concepts/figures.md
      - concepts/glossary.md
  - Reference:
      - Interfaces:
          - Commands: reference/cli.md
          - Options of a job: reference/options.md
          - Python: reference/python.md
          - Environment variables: reference/environment.md
          - Connections: reference/connections.md
          - Codes of messages: reference/codes.md
      - Inputs:
          - Model formats: reference/model-formats.md
          - Samples and data sets: reference/data-sets.md
          - Training: reference/training.md
          - Front ends and streams: reference/front-ends.md
          - Object detectors: reference/object-detectors.md
          - Board profiles: reference/board-profiles.md
      - What is supported:
          - Boards: reference/boards.md
          - Formats, targets and options: reference/combinations.md
          - Operators: reference/operators.md
          - ONNX node tests: reference/onnx-node-tests.md
          - Limits: reference/limits.md
      - Compilers:
          - Compilers: reference/compilers.md
          - Refusals: reference/refusals.md
          - Toolchains: reference/toolchains.md
          - Published times: reference/published-times.md
          - Plugin interface: reference/plugin-interface.md
          - Modules: reference/modules.md
          - Rules of exports: reference/export-rules.md
          - The interface of TFLM: reference/tflm-interface.md
          - Formats: reference/formats.md
      - Accuracy and checks:
          - Evaluation: reference/evaluation.md
          - Verification: reference/verification.md
          - Runs on a board: reference/board-runs.md
          - Provenance and signatures: reference/signatures.md
          - Threats and isolation: reference/threats.md
      - Farms:
          - HTTP routes: reference/http.md
          - AMQP: reference/amqp.md
          - Farm messages: reference/messages.md
          - Processes of a farm: reference/farm.md
          - Rules of the store: reference/store-rules.md
          - Metrics: reference/metrics.md
          - Images and Compose: reference/containers.md
          - Kubernetes: reference/kubernetes.md
      - Devices:
          - Rules of rollouts: reference/rollouts.md
          - The device server and LwM2M clients: reference/lwm2m.md
          - The agent's port: reference/agent-port.md
          - The ESP32 component: reference/esp32.md
          - Device image format: reference/device-image-format.md
      - Releases:
          - Changelog: changelog.md
          - Upgrade guide: reference/upgrades.md
