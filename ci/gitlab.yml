# A job for GitLab CI; docs/firmware/ci.md says how to include it.
tinymlaas-check:
  image: python:3.11-bookworm
  variables:
    TOOL_REPOSITORY: "" # the URL of your copy of tinymlaas
    TOOL_REF: main
    CONFIG: tinymlaas.toml
    PACKAGES: ""
    QUANTIZE: "false"
    TINYMLAAS_STORE: $CI_PROJECT_DIR/.tinymlaas-store
  cache:
    key: tinymlaas
    paths: [.tinymlaas-store]
    when: always
  before_script:
    - tool=$(mktemp -d)
    - git clone --quiet --depth 1 --branch "$TOOL_REF" "${TOOL_REPOSITORY:?name the repository of tinymlaas}" "$tool"
    - '"$tool/ci/install.sh"'
  script:
    - '"$tool/ci/check.sh" "$CONFIG" "${CI_MERGE_REQUEST_DIFF_BASE_SHA:-$CI_COMMIT_BEFORE_SHA}" tinymlaas.md'
  artifacts:
    when: always
    expose_as: models
    paths: [tinymlaas.md]
