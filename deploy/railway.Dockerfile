# The image for Railway. Its builder refuses VOLUME, and cache mounts that do not name one service of one project, and it
# mounts volumes for root. The settings that every service needs are here too.

FROM rust:1.95-slim-bookworm AS build
ENV XDG_CACHE_HOME=/cache CARGO_PROFILE_RELEASE_STRIP=symbols
WORKDIR /source
# RocksDB is compiled again only if dependencies change.
COPY Cargo.toml Cargo.lock ./
COPY scripts/prepare.sh scripts/rocksdb.sh scripts/
RUN scripts/prepare.sh true
COPY LICENSE ./
COPY scripts/notices.sh scripts/notices.awk scripts/
RUN scripts/notices.sh /NOTICES
COPY . .
RUN CARGO_INCREMENTAL=0 scripts/prepare.sh cargo build --release --locked

FROM gcr.io/distroless/cc-debian13
COPY --from=build /NOTICES /usr/share/doc/waystation/
COPY --from=build /cache/waystation/target/release/waystation /usr/local/bin/waystation
ENV RELAY_DATA_DIR=/data
# Less than RAILWAY_DEPLOYMENT_DRAINING_SECONDS in railway.env.
ENV RELAY_DRAIN_TIMEOUT_SECS=240
ENV RELAY_LOG_FORMAT=json
ENTRYPOINT ["waystation"]
CMD ["serve"]
