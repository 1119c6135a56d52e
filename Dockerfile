# The image of a node. `make image` builds it; docs/containers.md says how to run it.
#
# The last stage compiles the sources. The stage `prebuilt` takes a binary named `waystation` from the build context
# instead, with the `NOTICES` that scripts/notices.sh writes, and needs nothing but a base.

# Debian 13's glibc runs what is compiled against Debian 12's.
ARG BASE=gcr.io/distroless/cc-debian13:nonroot
ARG RUST=rust:1.100-slim-bookworm

FROM scratch AS empty
WORKDIR /data

FROM ${BASE} AS runtime
LABEL org.opencontainers.image.title="Waystation" \
      org.opencontainers.image.description="A clustered relay for end-to-end encrypted traffic" \
      org.opencontainers.image.licenses="MIT"
# A new volume takes its owner from the folder that it covers.
COPY --from=empty --chown=65532:65532 /data /data
VOLUME /data
ENV RELAY_DATA_DIR=/data
# This user opens 443 because container engines lower net.ipv4.ip_unprivileged_port_start. The binary must not have a
# file capability instead: the kernel would refuse to start it in a container that drops all capabilities.
USER 65532:65532
EXPOSE 8080 443 4001 4001/udp 3478 3478/udp
ENTRYPOINT ["waystation"]
CMD ["serve"]
HEALTHCHECK --interval=10s --timeout=6s --start-period=60s CMD ["waystation", "health"]

FROM runtime AS prebuilt
COPY NOTICES /usr/share/doc/waystation/
COPY waystation /usr/local/bin/waystation

# Up to `COPY . .`, these stages are the same as in deploy/railway.Dockerfile, so that both images share those layers.
FROM ${RUST} AS manifests
WORKDIR /workspace
COPY benches/Cargo.toml benches/
COPY crates crates
COPY scripts/tools/manifests.sh scripts/tools/
RUN scripts/tools/manifests.sh /manifests

FROM ${RUST} AS build
ENV XDG_CACHE_HOME=/cache CARGO_PROFILE_RELEASE_STRIP=symbols
WORKDIR /source
COPY deploy/debian/require.sh deploy/debian/
COPY scripts/prepare.sh scripts/
RUN scripts/prepare.sh
# RocksDB needs no more than these files and stays in /cache, so it is compiled again only if they change.
COPY Cargo.toml Cargo.lock ./
COPY --from=manifests /manifests ./
COPY .cargo .cargo
COPY crates/rocksdb crates/rocksdb
RUN cargo build --release --locked -p waystation-rocksdb && cargo clean
COPY LICENSE ./
COPY scripts/notices.sh scripts/notices.awk scripts/
RUN scripts/notices.sh /NOTICES
COPY . .
# The target folder outlives the build, so that an edit compiles no dependency again; it is in no layer.
RUN --mount=type=cache,target=/source/target,sharing=locked \
    cargo build --release --locked -p waystation && \
    cp /source/target/release/waystation /usr/local/bin/

FROM runtime
COPY --from=build /NOTICES /usr/share/doc/waystation/
COPY --from=build /usr/local/bin/waystation /usr/local/bin/waystation
