# A tag vX.Y.Z publishes the images, the chart and the wheel. docs/design/tests-and-releases.md names the variables.
name: release

on:
  push:
    tags: ["v*"]

permissions: {}

concurrency: release

defaults:
  run:
    shell: bash

jobs:
  test:
    uses: ./.github/workflows/test.yml
    permissions: {contents: read}

  test-all:
    uses: ./.github/workflows/test-all.yml
    permissions: {contents: read}

  release:
    needs: [test, test-all]
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    permissions:
      contents: write  # the release
      packages: write  # images and chart
      id-token: write  # cosign signs as this workflow
    env:
      BASE_IMAGE: ${{ vars.BASE_IMAGE }}
      RABBITMQ_IMAGE: ${{ vars.RABBITMQ_IMAGE }}
      SEAWEEDFS_IMAGE: ${{ vars.SEAWEEDFS_IMAGE }}
      TRIVY_IMAGE: ${{ vars.TRIVY_IMAGE }}
      TREES_URL: ${{ vars.TREES_URL }}
      TREES_SHA256: ${{ vars.TREES_SHA256 }}
      CMSIS_NN: .cache/trees/cmsis-nn
      TFLM: .cache/trees/tflm
      SCHEDULER_PLATFORMS: linux/amd64,linux/arm64
      REVISION: ${{ github.sha }}
      SOURCE: ${{ github.server_url }}/${{ github.repository }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {persist-credentials: false}
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with: {python-version: "3.11"}
      - uses: docker/setup-qemu-action@96fe6ef7f33517b61c61be40b68a1882f3264fb8 # v4.2.0
        with: {cache-image: false}
      - uses: docker/setup-buildx-action@37fe631027851001ddb9b187196cc803df7f5f0e # v4.3.0
        with: {cache-binary: false}
      - uses: azure/setup-helm@9bc31f4ebc9c6b171d7bfbaa5d006ae7abdb4310 # v5.0.1
      - uses: sigstore/cosign-installer@6f9f17788090df1f26f669e9d70d6ae9567deba6 # v4.1.2

      - name: Check the tag and the variables
        run: |
          for name in BASE_IMAGE RABBITMQ_IMAGE SEAWEEDFS_IMAGE TRIVY_IMAGE; do
            [[ ${!name} == *@sha256:* ]] || { echo "::error::set the variable $name to an image by digest"; exit 1; }
          done
          : "${TREES_URL:?set this variable}" "${TREES_SHA256:?set this variable}"
          grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" pyproject.toml ||
            { echo "::error::the tag is not the version in pyproject.toml"; exit 1; }
          {
            echo "RELEASE=${GITHUB_REF_NAME#v}"
            echo "REGISTRY=ghcr.io/${GITHUB_REPOSITORY,,}"
            echo "SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)"
          } >>"$GITHUB_ENV"

      - name: Check the manifests, build the wheel
        run: |
          pip install --constraint constraints.txt hatchling ".[farm,deploy]"
          python -m deploy.check
          python -m hatchling build -t wheel -d out

      - name: Install the wheel, and compile with it
        run: |
          sudo sysctl --ignore kernel.apparmor_restrict_unprivileged_userns=0
          scripts/try-wheel.sh out/tinymlaas-*.whl

      - name: Unpack the source trees
        run: scripts/unpack-trees.sh .cache/trees

      - uses: docker/login-action@dbcb813823bdd20940b903addbd779551569679f # v4.6.0
        with:
          registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ github.token }}

      # Only images that pass the scan get a signature and the version's tag.
      - name: Build the images
        run: |
          VERSION=$RELEASE TAG=candidate docker buildx bake -f deploy/images/docker-bake.hcl --push --metadata-file out/images.json

      - name: Build the chart
        run: |
          python -m deploy.chart --metadata out/images.json --image "rabbitmq=$RABBITMQ_IMAGE" --image "seaweedfs=$SEAWEEDFS_IMAGE"
          helm lint --strict out/chart
          helm package out/chart --destination out
          CHART=out/chart scripts/render-chart.sh
          tar -czf "out/tinymlaas-$RELEASE-examples.tar.gz" -C out rendered
          grep -F "$REGISTRY/" out/chart/images.txt >out/images.txt
          echo "$REGISTRY/private-farm@$(jq --raw-output '."private-farm"."containerimage.digest"' out/images.json)" >>out/images.txt

      - name: Scan the images
        run: |
          while read -r image; do
            docker pull --quiet "$image"
            docker save "$image" >"$RUNNER_TEMP/image.tar"
            docker run --rm --volume "$RUNNER_TEMP/image.tar:/image.tar:ro" --volume trivy:/cache --env TRIVY_CACHE_DIR=/cache \
              --volume "$PWD/deploy/images/accepted-findings.txt:/accepted:ro" "$TRIVY_IMAGE" \
              image --input /image.tar --ignorefile /accepted --scanners vuln --severity CRITICAL --ignore-unfixed --exit-code 1
            docker rmi "$image"
          done <out/images.txt

      - name: Sign and publish
        working-directory: out
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          while read -r image; do
            cosign sign --yes --recursive "$image"
            docker buildx imagetools create --tag "${image%@*}:$RELEASE" "$image"
          done <images.txt
          helm push "tinymlaas-$RELEASE.tgz" "oci://$REGISTRY/charts" 2>&1 | tee pushed
          cosign sign --yes "$REGISTRY/charts/tinymlaas@$(sed -n 's/^Digest: //p' pushed)"
          sha256sum tinymlaas-* images.* >SHA256SUMS
          cosign sign-blob --yes --bundle SHA256SUMS.sigstore.json SHA256SUMS
          # The notes only name the upgrade's steps, so their links must lead to this release's guide.
          sed -E "s|\]\(([^):]+)\)|]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/\1)|g" ../CHANGELOG.md >notes.md
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file notes.md tinymlaas-* images.* SHA256SUMS*
