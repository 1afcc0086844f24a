# The image for `loadgen kubernetes run`; see docs/kubernetes.md.

FROM rust:1.95-bookworm AS build
WORKDIR /source
COPY . .
RUN cargo install --locked --path loadgen --root /build

FROM debian:bookworm-slim
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /build/bin/loadgen /usr/local/bin/
USER 65532
ENTRYPOINT ["loadgen"]
