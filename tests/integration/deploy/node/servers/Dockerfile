# Stand-ins for the images of others, which the tests cannot pull. They hold the real servers, with
# the users, folders and variables that the chart relies on.
ARG BASE_IMAGE
ARG IMAGE

FROM ${BASE_IMAGE} AS pause
USER 65535:65535
ENTRYPOINT ["sleep", "infinity"]

FROM ${BASE_IMAGE} AS seaweedfs
COPY --from=weed weed /usr/bin/

# As docker-library/rabbitmq, 3.13/ubuntu/Dockerfile.
FROM ${BASE_IMAGE} AS rabbitmq
RUN groupadd --system --gid 999 rabbitmq \
    && useradd --system --uid 999 --gid rabbitmq --home-dir /var/lib/rabbitmq rabbitmq \
    && apt-get update \
    && apt-get install --yes --no-install-recommends rabbitmq-server \
    && mkdir -p /etc/rabbitmq/conf.d
RUN chmod 1777 /var/lib/rabbitmq /var/log/rabbitmq
# Erlang's idle threads would spin, on a machine with few cores for all these pods.
ENV PATH=/usr/lib/rabbitmq/bin:/usr/bin:/bin HOME=/var/lib/rabbitmq LANG=C.UTF-8 \
    RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS="+sbwt none +sbwtdcpu none +sbwtdio none"
CMD ["rabbitmq-server"]

# As prometheus/prometheus, Dockerfile.
FROM ${BASE_IMAGE} AS prometheus
RUN apt-get update \
    && apt-get install --yes --no-install-recommends prometheus \
    && install --directory --owner nobody /prometheus
USER nobody
ENTRYPOINT ["prometheus"]

FROM ${IMAGE}
