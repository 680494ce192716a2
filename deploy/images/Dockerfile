# All images of a farm; IMAGE says which. Built by `make images` or docker-bake.hcl, which give the
# arguments and the named contexts: wheel, cmsis-nn, tflm.
# checkov:skip=CKV_DOCKER_2:Kubernetes ignores HEALTHCHECK; the pods have probes.
# checkov:skip=CKV_DOCKER_7:The first step refuses a base without a digest.
ARG BASE_IMAGE
ARG IMAGE=scheduler
# Empty: the image goes without that source tree. Otherwise any text, such as the tree's digest:
# Buildah reuses a layer although a mounted context has changed, but not if an argument has.
ARG CMSIS_NN_TREE=included
ARG TFLM_TREE=included

FROM ${BASE_IMAGE} AS debian
ARG BASE_IMAGE
RUN case "${BASE_IMAGE}" in *@sha256:*) ;; \
    *) echo "BASE_IMAGE: name Debian 12 by digest (debian@sha256:...), not ${BASE_IMAGE}" >&2; exit 1 ;; \
    esac
RUN apt-get update \
    && apt-get install --yes --no-install-recommends bubblewrap ca-certificates libseccomp2 python3 \
    && rm -rf /var/lib/apt/lists/*

FROM debian AS pruned
COPY prune/debian.sh /tmp/
RUN sh /tmp/debian.sh

# A file that a later layer deletes is still pulled, so the base is copied without them.
FROM scratch AS system
COPY --from=pruned / /
ENV PATH=/opt/tinymlaas/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin \
    PYTHONSAFEPATH=1 \
    PYTHONUNBUFFERED=1

# One layer for all compilers and all boards: a node pulls it once.
FROM system AS toolchains
COPY prune/debian.sh prune/toolchains.sh /tmp/
RUN apt-get update \
    && apt-get install --yes --no-install-recommends \
        avr-libc \
        binutils \
        binutils-avr \
        clang \
        g++ \
        gcc \
        gcc-aarch64-linux-gnu \
        gcc-arm-linux-gnueabihf \
        gcc-arm-none-eabi \
        gcc-avr \
        gcc-riscv64-linux-gnu \
        gcc-riscv64-unknown-elf \
        libc6-dev \
        libc6-dev-arm64-cross \
        libc6-dev-armhf-cross \
        libc6-dev-riscv64-cross \
        libnewlib-arm-none-eabi \
        libstdc++-arm-none-eabi-newlib \
        lld \
        mspdebug \
        nodejs \
        picolibc-riscv64-unknown-elf \
        qemu-system-arm \
        qemu-system-misc \
        qemu-user \
        simavr \
        wasi-libc \
    && sh /tmp/toolchains.sh \
    && sh /tmp/debian.sh

FROM debian AS packages
RUN apt-get update \
    && apt-get install --yes --no-install-recommends binutils python3-pip \
    && python3 -m venv --without-pip /opt/tinymlaas
ARG IMAGE
COPY requirements/${IMAGE}.txt /tmp/requirements.txt
COPY prune/python.sh /tmp/
# The secrets are optional: the builder's package index, and the CA certificates that lead to it.
RUN --mount=type=secret,id=pip.conf,target=/etc/xdg/pip/pip.conf --mount=type=secret,id=pip-ca.crt \
    pip --python /opt/tinymlaas install --no-cache-dir --no-compile --require-hashes --no-deps \
        --only-binary :all: --requirement /tmp/requirements.txt \
    && sh /tmp/python.sh

# A layer of its own: an upgrade that changes only tinymlaas pulls only this.
FROM packages AS ours
COPY --from=wheel tinymlaas-*.whl /tmp/
RUN pip --python /opt/tinymlaas install --no-cache-dir --no-compile --no-index --no-deps \
        --root /ours /tmp/tinymlaas-*.whl \
    && python3 -X no_debug_ranges -m compileall -q --invalidation-mode unchecked-hash -s /ours -p / /ours
# The scheduler imports hardly any of the code that reads, builds, verifies and installs.
ARG IMAGE
RUN [ "${IMAGE}" != scheduler ] || find /ours -regextype posix-extended \
    -regex '.*/site-packages/tinymlaas/(compiler|data/samples|data/user_files|devices|models|module/toolchain|module/verify|prepare|sandbox|workers)/.*[.]pyc' -delete

FROM debian AS cmsis-nn-sources
COPY prune/sources.sh /tmp/
ARG CMSIS_NN_TREE
RUN --mount=type=bind,from=cmsis-nn,target=/tree mkdir /opt/cmsis-nn \
    && if [ -n "${CMSIS_NN_TREE}" ]; then sh /tmp/sources.sh /tree /opt/cmsis-nn Include Source; fi

FROM debian AS tflm-sources
COPY prune/sources.sh /tmp/
ARG TFLM_TREE
RUN --mount=type=bind,from=tflm,target=/tree mkdir /opt/tflm \
    && if [ -n "${TFLM_TREE}" ]; then sh /tmp/sources.sh /tree /opt/tflm tensorflow signal third_party third_party_static; fi

# It parses no model and runs no compiler.
FROM system AS scheduler
COPY --from=packages /opt/tinymlaas /opt/tinymlaas
COPY --from=ours /ours/opt /opt
ENTRYPOINT ["python", "-m", "tinymlaas.scheduler"]

FROM system AS devices
COPY --from=packages /opt/tinymlaas /opt/tinymlaas
COPY --from=ours /ours/opt /opt
EXPOSE 5684/udp
ENTRYPOINT ["python", "-m", "tinymlaas.devices"]

# It inspects and quantises models, and builds nothing.
FROM system AS worker-prepare
COPY --from=packages /opt/tinymlaas /opt/tinymlaas
COPY --from=ours /ours/opt /opt
ENTRYPOINT ["python", "-m", "tinymlaas.workers", "--pool", "prepare"]

# The pools native and gpu use it too.
FROM toolchains AS worker-tvm
COPY --from=packages /opt/tinymlaas /opt/tinymlaas
COPY --from=ours /ours/opt /opt
ENTRYPOINT ["python", "-m", "tinymlaas.workers", "--pool", "tvm"]

FROM toolchains AS worker-ethos-u
COPY --from=packages /opt/tinymlaas /opt/tinymlaas
COPY --from=ours /ours/opt /opt
ENTRYPOINT ["python", "-m", "tinymlaas.workers", "--pool", "ethos-u"]

FROM toolchains AS worker-iree
COPY --from=packages /opt/tinymlaas /opt/tinymlaas
COPY --from=ours /ours/opt /opt
ENTRYPOINT ["python", "-m", "tinymlaas.workers", "--pool", "iree"]

FROM toolchains AS worker-emx
COPY --from=packages /opt/tinymlaas /opt/tinymlaas
COPY --from=ours /ours/opt /opt
ENTRYPOINT ["python", "-m", "tinymlaas.workers", "--pool", "emx"]

FROM toolchains AS worker-fpga
COPY prune/debian.sh /tmp/
RUN apt-get update \
    && apt-get install --yes --no-install-recommends verilator yosys \
    && sh /tmp/debian.sh
COPY --from=packages /opt/tinymlaas /opt/tinymlaas
COPY --from=ours /ours/opt /opt
ENTRYPOINT ["python", "-m", "tinymlaas.workers", "--pool", "fpga"]

FROM toolchains AS worker-cmsis-nn
COPY --from=packages /opt/tinymlaas /opt/tinymlaas
COPY --from=cmsis-nn-sources /opt/cmsis-nn /opt/cmsis-nn
COPY --from=ours /ours/opt /opt
ARG CMSIS_NN_TREE
ENV TINYMLAAS_CMSIS_NN_ROOT=${CMSIS_NN_TREE:+/opt/cmsis-nn}
ENTRYPOINT ["python", "-m", "tinymlaas.workers", "--pool", "cmsis-nn"]

# TFLM's target third_party_downloads fetches no CMSIS-NN, and its own kernels are several times slower.
FROM toolchains AS worker-tflm
COPY --from=packages /opt/tinymlaas /opt/tinymlaas
COPY --from=cmsis-nn-sources /opt/cmsis-nn /opt/cmsis-nn
COPY --from=tflm-sources /opt/tflm /opt/tflm
COPY --from=ours /ours/opt /opt
ARG CMSIS_NN_TREE
ARG TFLM_TREE
ENV TINYMLAAS_CMSIS_NN_ROOT=${CMSIS_NN_TREE:+/opt/cmsis-nn} \
    TINYMLAAS_TFLM_ROOT=${TFLM_TREE:+/opt/tflm}
ARG TFLM_PREBUILD
RUN [ -z "${TFLM_TREE}" ] || python -B -m tinymlaas.workers.compilers.tflm.prebuild ${TFLM_PREBUILD}
ENTRYPOINT ["python", "-m", "tinymlaas.workers", "--pool", "tflm"]

# A whole farm with its own RabbitMQ and S3 server, for one machine. Its state is in the volume /farm.
FROM toolchains AS private-farm
COPY prune/debian.sh /tmp/
RUN apt-get update \
    && apt-get install --yes --no-install-recommends rabbitmq-server \
    && sh /tmp/debian.sh \
    && install --directory --owner 10001 --group 10001 --mode 700 /farm
COPY --from=packages /opt/tinymlaas /opt/tinymlaas
COPY --from=ours /ours/opt /opt
ENV HOME=/farm \
    TINYMLAAS_DEVICES_HOST=0.0.0.0
EXPOSE 9100
ENTRYPOINT ["tinymlaas", "farm", "up", "--private", "--state", "/farm/state", "--listen", "0.0.0.0:9100", "--print-tokens"]

FROM ${IMAGE} AS image
ARG BASE_IMAGE
ARG IMAGE
COPY check_imports.py sbom.py /usr/share/tinymlaas/
RUN python -B /usr/share/tinymlaas/check_imports.py --image "${IMAGE}" \
    && python -B /usr/share/tinymlaas/sbom.py --image "${IMAGE}" --base "${BASE_IMAGE}" \
        ${TINYMLAAS_CMSIS_NN_ROOT:+--tree cmsis-nn=/opt/cmsis-nn} ${TINYMLAAS_TFLM_ROOT:+--tree tflm=/opt/tflm} \
        > /usr/share/tinymlaas/sbom.cdx.json
ARG VERSION
ARG REVISION
ARG SOURCE
LABEL org.opencontainers.image.title="tinymlaas ${IMAGE}" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}" \
      org.opencontainers.image.source="${SOURCE}" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.base.name="${BASE_IMAGE}"
USER 10001:10001
WORKDIR /
