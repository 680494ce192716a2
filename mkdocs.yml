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

not_in_nav: |
  /source/**

nav:
  - Home: index.md
  - quickstart.md
  - doctor.md
  - windows-macos.md
  - compile.md
  - ram.md
  - accuracy.md
  - compression.md
  - features.md
  - cameras.md
  - trees.md
  - verified.md
  - firmware.md
  - measure-on-a-board.md
  - exports.md
  - motion.md
  - streams.md
  - detectors.md
  - ci.md
  - evidence.md
  - agent.md
  - zephyr.md
  - devices.md
  - device-keys.md
  - lwm2m-clients.md
  - boards.md
  - speed.md
  - figures.md
  - linux.md
  - compilers.md
  - vendor-trees.md
  - add-a-compiler.md
  - ethos-u.md
  - gpu.md
  - fpga.md
  - compiler.md
  - add-an-operator.md
  - client.md
  - http.md
  - sign-in.md
  - webhooks.md
  - farm.md
  - Kubernetes:
      - Install and operate: kubernetes.md
      - images.md
      - clusters.md
      - gitops.md
  - observability.md
  - security.md
  - how-it-works.md
  - glossary.md
  - Reference:
      - Commands: reference/cli.md
      - Options of a job: reference/options.md
      - Python: reference/python.md
      - Environment variables: reference/environment.md
      - Messages: reference/messages.md
      - Module image: image-format.md
      - Metrics: reference/metrics.md
      - Boards: reference/boards.md
      - Formats, targets and options: reference/combinations.md
      - Operators: reference/operators.md
      - ONNX node tests: reference/onnx-node-tests.md
  - Decisions: adr/
  - Changelog: changelog.md
