# The image for Railway. Its builder refuses VOLUME, and cache mounts that do not name one service of one project, and it
# mounts volumes for root. The settings that every service needs are here too.

ARG BASE=gcr.io/distroless/cc-debian13
ARG RUST=rust:1.100-slim-bookworm

# Up to `COPY . .`, these stages are the same as in the main Dockerfile, so that both images share those layers.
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
RUN cargo build --release --locked -p waystation

FROM ${BASE}
COPY --from=build /NOTICES /usr/share/doc/waystation/
COPY --from=build /source/target/release/waystation /usr/local/bin/waystation
ENV RELAY_DATA_DIR=/data
# Less than RAILWAY_DEPLOYMENT_DRAINING_SECONDS in railway.env.
ENV RELAY_DRAIN_TIMEOUT_SECS=240
ENV RELAY_LOG_FORMAT=json
ENTRYPOINT ["waystation"]
CMD ["serve"]
