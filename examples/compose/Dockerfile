# Debian with some packages, for the services `web` and `lb` in docker-compose.yml.
ARG RUN_IMAGE=debian:bookworm-slim
FROM ${RUN_IMAGE}
ARG PACKAGES
RUN apt-get update && apt-get install -y --no-install-recommends ${PACKAGES} && rm -rf /var/lib/apt/lists/*
