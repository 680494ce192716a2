# Workers for the pools xmos and nncase, which no release publishes: see docs/reference/containers.md.
#   docker buildx build -f deploy/images/vendors.Dockerfile --target worker-xmos \
#     --build-arg WORKER_IMAGE=…/worker-emx@sha256:… --build-arg BASE_IMAGE=debian@sha256:… .
# For worker-nncase, add .NET 7: --build-context dotnet=.venv/dotnet/lib/dotnet
# checkov:skip=CKV_DOCKER_2:Kubernetes ignores HEALTHCHECK; the pods have probes.
# checkov:skip=CKV_DOCKER_3:The pods name their user.
# checkov:skip=CKV_DOCKER_7:Both bases are given by digest.
ARG BASE_IMAGE
ARG WORKER_IMAGE

FROM ${BASE_IMAGE} AS installer
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates python3-pip \
    && python3 -m venv --without-pip /opt/tinymlaas
COPY constraints.txt /tmp/

FROM installer AS xmos
RUN pip --python /opt/tinymlaas install --no-cache-dir --no-deps --constraint /tmp/constraints.txt xmos-ai-tools

FROM installer AS nncase
RUN pip --python /opt/tinymlaas install --no-cache-dir --no-deps --constraint /tmp/constraints.txt nncase nncase-kpu

FROM ${WORKER_IMAGE} AS worker-xmos
COPY --from=xmos /opt/tinymlaas/lib /opt/tinymlaas/lib
COPY --from=xmos /opt/tinymlaas/bin/xcore-opt /opt/tinymlaas/bin/
ENTRYPOINT ["python", "-m", "tinymlaas.workers", "--pool", "xmos"]

FROM ${WORKER_IMAGE} AS worker-nncase
COPY --from=nncase /opt/tinymlaas/lib /opt/tinymlaas/lib
COPY --from=dotnet / /usr/lib/dotnet
ENTRYPOINT ["python", "-m", "tinymlaas.workers", "--pool", "nncase"]
