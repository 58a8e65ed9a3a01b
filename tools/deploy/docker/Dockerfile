# From the repository root: docker build -f tools/deploy/docker/Dockerfile -t cairn:0.2.0 .

FROM rust:1.95-bookworm AS build
WORKDIR /src
COPY .ci .ci
RUN .ci/setup build
COPY . .
RUN --mount=type=cache,target=/root/.cache --mount=type=cache,target=/usr/local/cargo/registry \
    make dist && mkdir /dist && tar -xzf target/dist/*.tar.gz --strip-components=1 -C /dist

FROM debian:bookworm-slim
# The certificates are for backups to object stores, and curl is for health checks.
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates curl \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --uid 10001 --user-group --home-dir /var/lib/cairn cairn \
    && install -d -m 700 -o cairn -g cairn /var/lib/cairn
COPY --from=build /dist /usr/local
USER 10001:10001
WORKDIR /var/lib/cairn
VOLUME /var/lib/cairn
# The store is a subdirectory, because the root of a volume may contain lost+found. With these
# addresses, the node starts only with --certs-dir or --insecure.
ENV CAIRN_STORE=/var/lib/cairn/store CAIRN_SQL_ADDR=0.0.0.0:26432 CAIRN_HTTP_ADDR=0.0.0.0:26434
EXPOSE 26432 26433 26434
ENTRYPOINT ["cairn"]
CMD ["start"]
