# One image for both nodes and agents. Build it from the repository root:
#
#   docker build -f deploy/Dockerfile -t registry.example.org/chancery:0.1.0 .

FROM rust:1.95-slim-trixie AS build
WORKDIR /chancery
COPY . .
RUN cargo build --profile dist --locked --package cli

FROM debian:trixie-slim
COPY --from=build /chancery/target/dist/chancery /usr/local/bin/chancery
# Public root CAs, used to verify the bundle endpoints of federated trust domains.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
USER 10001:10001
ENTRYPOINT ["chancery"]
