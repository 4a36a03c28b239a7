# The release image: the binaries, a user, and the build machine's CA certificates. If the binaries are not
# static (scripts/package without a target), it also has their C library.
# Build it with scripts/package, which creates the directory rootfs; `docker build` alone fails.
#
# A task needs its program in the image, and a module needs terraform or tofu:
#   FROM quorate:VERSION
#   COPY --from=hashicorp/terraform:1.9 /bin/terraform /usr/bin/
FROM scratch
COPY rootfs/ /
# The user owns the data directory, also in a new volume.
COPY --chown=65532:65532 data/ /var/lib/quorate/
USER 65532:65532
WORKDIR /var/lib/quorate
ENV PATH=/usr/bin HOME=/var/lib/quorate
VOLUME /var/lib/quorate
# 8558: HTTP API. 8559: gossip (UDP) and control connections (TCP).
EXPOSE 8558/tcp 8559/tcp 8559/udp
# After SIGTERM the agent transfers leadership, then exits. Give it time: docker stop -t 120.
STOPSIGNAL SIGTERM
# Checks only that the process responds. An orchestrator must not restart an agent because it is not ready (`quorate ready`).
HEALTHCHECK --interval=10s --timeout=5s --start-period=10s CMD ["quorate", "ready", "-live"]
ENTRYPOINT ["quorate"]
CMD ["start", "-config-dir", "/etc/quorate"]
