# The image for `loadgen kubernetes run`; see docs/kubernetes.md.

FROM rust:1.95-bookworm AS build
WORKDIR /source
COPY . .
RUN cargo install --locked --path loadgen --root /build

FROM debian:bookworm-slim
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /build/bin/loadgen /usr/local/bin/
# The default of `--out`, for a run by hand. Mount a volume there to keep the results.
RUN install --directory --owner=65532 /loadgen-results
USER 65532
ENTRYPOINT ["loadgen"]
