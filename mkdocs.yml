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

nav:
  - Home: index.md
  - Getting started:
      - quickstart.md
      - train.md
      - record.md
      - notebooks.md
      - windows-macos.md
      - troubleshooting.md
  - Tutorials:
      - tutorials/setup.md
      - tutorials/pytorch.md
      - tutorials/keras.md
      - tutorials/firmware.md
      - tutorials/scikit-learn.md
  - Guides:
      - Compile:
          - compile-a-model.md
          - model-sources.md
          - choose-a-compiler.md
          - accuracy.md
          - compression.md
          - faster-network.md
          - ram.md
          - time-and-energy.md
      - Inputs and kinds of models:
          - features.md
          - cameras.md
          - streams.md
          - detectors.md
          - classical-models.md
      - Targets:
          - boards.md
          - linux.md
          - accelerators.md
      - Ship a module:
          - firmware.md
          - exports.md
          - migrate.md
          - measure-on-a-board.md
          - ci.md
          - evidence.md
      - Update devices:
          - devices.md
          - updatable-weights.md
          - device-agent.md
          - own-transport.md
          - zephyr.md
          - device-keys.md
          - lwm2m-clients.md
      - Use a farm:
          - browser.md
          - http.md
          - client.md
          - webhooks.md
  - Concepts:
      - how-it-works.md
      - verified.md
      - security.md
      - figures.md
      - glossary.md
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
          - Sample files: reference/sample-files.md
          - Sensor logs and tables: reference/sensor-logs.md
          - Inspect a data set: reference/data-sets.md
          - Inputs and results of train: reference/train.md
          - The search of train: reference/training.md
          - The rules of train --stream: reference/train-stream.md
          - Old against new: reference/retraining.md
          - Front ends and streams: reference/front-ends.md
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
          - Memory and trees in native: reference/native.md
          - Toolchains: reference/toolchains.md
          - Timing model: reference/timing-model.md
          - Published times: reference/published-times.md
          - Plugin interface: reference/plugin-interface.md
          - Modules: reference/modules.md
          - Formats: reference/formats.md
      - Accuracy and checks:
          - Evaluation: reference/evaluation.md
          - Verification: reference/verification.md
          - Runs on a board: reference/board-runs.md
          - Isolation and signatures: reference/security.md
      - Farms:
          - HTTP routes: reference/http.md
          - AMQP: reference/amqp.md
          - Farm messages: reference/messages.md
          - Processes of a farm: reference/farm.md
          - Metrics: reference/metrics.md
          - Kubernetes: reference/kubernetes.md
      - Devices:
          - Rules of rollouts: reference/rollouts.md
          - The agent's port: reference/agent-port.md
          - The ESP32 component: reference/esp32.md
          - Device image format: device-image-format.md
      - Releases:
          - Changelog: changelog.md
          - Upgrade guide: reference/upgrades.md
  - Operations:
      - farm.md
      - store.md
      - tenants.md
      - sign-in.md
      - network.md
      - observability.md
      - compose.md
      - Kubernetes:
          - Install and operate: kubernetes.md
          - kubernetes-components.md
          - container-images.md
          - gitops.md
  - Contributing:
      - add-a-compiler.md
