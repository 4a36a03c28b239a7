# Multi-stage build: compiles the binaries, then copies them into one directory. To override the base images, see docker-compose.yml.
ARG BUILD_IMAGE=rust:1.100-slim-bookworm
ARG RUN_IMAGE=debian:bookworm-slim

FROM ${BUILD_IMAGE} AS build
WORKDIR /src
COPY . .
ARG QUORATE_COMMIT
RUN cargo build --release --locked --bins --config 'profile.release.strip=true'

FROM ${RUN_IMAGE}
# For downloading Terraform, providers and modules.
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates git && rm -rf /var/lib/apt/lists/*
COPY --from=build /src/target/release/quorate /src/target/release/quorate-guardian /src/target/release/quorate-haproxy /usr/local/bin/
WORKDIR /quorate
VOLUME /quorate/data
# Without a data_dir, the agent links its default data directory to this volume.
ENV QUORATE_IMAGE_VOLUME=/quorate/data
# HTTP API; gossip (UDP) and control connections (TCP) share one port.
EXPOSE 8558/tcp 8559/tcp 8559/udp
# On SIGTERM, the agent transfers leadership before it exits.
STOPSIGNAL SIGTERM
ENTRYPOINT ["quorate"]
CMD ["start", "-config-dir", "/etc/quorate"]
